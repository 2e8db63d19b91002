//! SQL values, casts, functions and encodings.
