//! Server URLs: `scheme://[user[:password]@]host[:port][/database][?name=value&...]`. Errors never
//! quote one, since it may hold a password.

use crate::error::{Error, Result};
use crate::stream::Address;
use crate::text_file;
use percent_encoding::percent_decode_str;
use std::path::Path;

/// The components are decoded, and an empty one counts as absent.
pub(crate) struct Url {
    pub(crate) scheme: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) address: Address,
    pub(crate) database: Option<String>,
    pub(crate) parameters: Vec<(String, String)>,
}

impl Url {
    /// The first of `schemes` is the default.
    pub(crate) fn parse(text: &str, schemes: &[&str], default_port: u16) -> Result<Url> {
        let decode = |text: &str| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        let optional = |text: &str| {
            if text.is_empty() {
                Some(None)
            } else {
                decode(text).map(Some)
            }
        };
        let parameter = |pair: &str| {
            pair.split_once('=')
                .and_then(|(name, value)| decode(name).zip(decode(value)))
        };
        let parse = || {
            let (scheme, rest) = text.split_once("://").unwrap_or((schemes[0], text));
            let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
            let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
            let has_port = address.contains(':') && !address.ends_with(']');
            Some(Url {
                scheme: schemes.contains(&scheme).then(|| scheme.to_owned())?,
                user: optional(user)?,
                password: optional(password)?,
                address: if has_port {
                    Address::parse(address)
                } else {
                    Address::parse(&format!("{address}:{default_port}"))
                }?,
                database: optional(database)?,
                parameters: query
                    .split_terminator('&')
                    .map(parameter)
                    .collect::<Option<_>>()?,
            })
        };
        parse().ok_or_else(|| {
            Error::Usage(format!(
                "invalid URL; expected {}://user:password@host:port/database",
                schemes[0]
            ))
        })
    }

    /// The first line of `file`, or else the URL's password, or else the first of the environment
    /// variables that is set.
    pub(crate) fn find_password(
        &self,
        file: Option<&Path>,
        variables: &[&str],
    ) -> Result<Option<String>> {
        let Some(file) = file else {
            let mut values = variables.iter().filter_map(|name| std::env::var(name).ok());
            let from_environment = values.find(|password| !password.is_empty());
            return Ok(self.password.clone().or(from_environment));
        };
        text_file::read_password(file).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_component() {
        let url = Url::parse("b://me:p%40:s@[::1]/d%2Fb?x=%26", &["a", "b"], 7).unwrap();
        assert_eq!(
            [url.user, url.password, url.database].map(Option::unwrap),
            ["me", "p@:s", "d/b"]
        );
        assert_eq!(
            (url.address.to_string(), url.parameters),
            ("[::1]:7".into(), vec![("x".into(), "&".into())])
        );
        assert_eq!(Url::parse("host:1", &["a"], 7).unwrap().address.port, 1);
    }

    #[test]
    fn errors_do_not_reveal_the_password() {
        for text in [
            "c://me:hunter2@h",
            "a://me:hunter2%ff@h",
            "a://me:hunter2",
            "a://:hunter2@",
            "a://h?hunter2",
        ] {
            assert!(
                !Url::parse(text, &["a"], 7)
                    .err()
                    .expect(text)
                    .to_string()
                    .contains("hunter2")
            );
        }
    }
}
