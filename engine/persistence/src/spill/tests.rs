//! Tests of the spill log on a simulated disk.
