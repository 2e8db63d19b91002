//! The services that the server offers. The command table is generated from this list at compile
//! time.

/// Every service. Names must be unique.
pub const SERVICES: &[store::Service] = &[
    coordination::SERVICE,
    statemachine::SERVICE,
    jobs::SERVICE,
    sqlstore::SERVICE,
];
