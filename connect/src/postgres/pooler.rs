//! PgBouncer's own errors. They all have one SQLSTATE, whether or not a retry can help, so only
//! their wording distinguishes them.

use crate::error::Error;

pub(super) const SQLSTATE: &str = "08P01";

const UNSUPPORTED_PARAMETER: &str = "unsupported startup parameter";
/// Refused logins, which PostgreSQL itself reports in the classes 28 and 3D.
const REFUSED_LOGINS: [&str; 7] = [
    "authentication failed",
    "no such user",
    "no such database",
    "login rejected",
    "SSL required",
    "TLS connection required",
    "certificate required",
];
/// The pooler's own login has failed, and the message quotes PostgreSQL's reason.
const SERVER_LOGIN: &str = "server login";

/// Classifies an error with [`SQLSTATE`].
pub(super) fn classify(message: String) -> Error {
    let is_refused = REFUSED_LOGINS.iter().any(|cause| message.contains(cause));
    if message.contains(UNSUPPORTED_PARAMETER) {
        Error::Fatal(format!(
            "{message}; this is a connection pooler, but a mirror, or a URL with `options`, needs \
             a direct connection to PostgreSQL"
        ))
    } else if is_refused && !message.contains(SERVER_LOGIN) {
        Error::Fatal(message)
    } else {
        Error::Transient(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outages_are_retried() {
        for (message, is_retried) in [
            ("unsupported startup parameter: IntervalStyle", false),
            ("SASL authentication failed", false),
            ("password authentication failed", false),
            ("no such database: shop", false),
            ("no more connections allowed (max_client_conn)", true),
            ("query_wait_timeout", true),
            ("server login has been failing: authentication failed", true),
        ] {
            let error = classify(message.into());
            assert_eq!(matches!(error, Error::Transient(_)), is_retried, "{error}");
        }
    }
}
