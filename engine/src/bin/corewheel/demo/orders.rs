//! The demo's order workflow: a state machine with instances in every state.

use super::{Client, request};
use client::Error;

const ORDERS: usize = 60;
/// An order's total and the events that it has received.
const SCENARIOS: [(usize, &[&str]); 6] = [
    (20, &["CANCEL"]),
    (1500, &["PAY", "APPROVE", "SHIP", "DELIVER"]),
    (80, &["PAY"]),
    (40, &[]),
    (2400, &["PAY"]),
    (300, &["PAY", "SHIP"]),
];

impl Client {
    pub(super) fn place_orders(&mut self) -> Result<(), Error> {
        let mut batch = Vec::new();
        let mut count = 1;
        request(
            &mut batch,
            &["SM.DEFINE", "order", "1", terminal::machine::EXAMPLE],
        );
        for number in 1..=ORDERS {
            let id = format!("order-{number}");
            let (total, events) = SCENARIOS[number % SCENARIOS.len()];
            request(
                &mut batch,
                &[
                    "SM.CREATE",
                    "order",
                    "ID",
                    &id,
                    "CTX",
                    &format!(r#"{{"customer":"user:{number}","total":{total}}}"#),
                ],
            );
            let payment = format!(r#"{{"amount":{total}}}"#);
            for event in events {
                request(
                    &mut batch,
                    &[
                        "SM.APPLY",
                        &id,
                        event,
                        "PAYLOAD",
                        if *event == "PAY" { &payment } else { "null" },
                    ],
                );
            }
            count += 1 + events.len();
        }
        self.exchange(&batch, count)
    }
}
