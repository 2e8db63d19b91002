//! The demo's job queues: jobs in every state, and two cron schedules.

use super::Client;
use client::Error;
use wire::Value;

const EMAILS: usize = 24;
const WEEK_MS: &str = "604800000";
/// What happens to the first jobs after they are claimed.
const OUTCOMES: [&[&str]; 5] = [
    &["JOB.ACK", "RESULT", "delivered"],
    &["JOB.ACK", "RESULT", "delivered"],
    &["JOB.FAIL", "ERROR", "550 mailbox unavailable", "DEAD"],
    &[
        "JOB.FAIL",
        "ERROR",
        "451 try again later",
        "DELAY",
        "3600000",
    ],
    &["JOB.HEARTBEAT"],
];

impl Client {
    pub(super) fn add_jobs(&mut self) -> Result<(), Error> {
        let server = &mut self.connection;
        for user in 1..=EMAILS {
            server.call(&[
                "JOB.ADD",
                "mail",
                &format!(r#"{{"to":"user:{user}","template":"welcome"}}"#),
                "KEEP",
                WEEK_MS,
            ])?;
        }
        for outcome in OUTCOMES {
            if let Value::Array(job) = server.call(&["JOB.CLAIM", "mail", "LEASE", WEEK_MS])?
                && let [Value::Integer(id), Value::Integer(token), ..] = job[..]
            {
                server.call(
                    &[
                        &[outcome[0], "mail", &id.to_string(), &token.to_string()],
                        &outcome[1..],
                    ]
                    .concat(),
                )?;
            }
        }
        server.call(&["JOB.CANCEL", "mail", &EMAILS.to_string()])?;
        server.call(&[
            "JOB.SCHEDULE",
            "reports",
            "sales",
            "0 6 * * MON-FRI",
            r#"{"report":"sales"}"#,
            "TZ",
            "Europe/Berlin",
        ])?;
        server
            .call(&[
                "JOB.SCHEDULE",
                "reports",
                "traffic",
                "* * * * *",
                r#"{"report":"traffic"}"#,
                "MISSED",
                "LATEST",
            ])
            .map(drop)
    }
}
