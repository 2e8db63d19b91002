//! Reads a password file, and refuses other kinds of file: anyone could guess their first line.

use crate::error::ConfigError;
use crate::redis_conf::directives::{canonical_name, without_effect};
use crate::settings::Secret;
use std::io::Read;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Other binary data is accepted, because it may be a random secret.
const SIGNATURES: &[(&[u8], &str)] = &[
    (b"-----BEGIN ", "a PEM file"),
    (b"\x7fELF", "a program"),
    (b"\x1f\x8b\x08", "a gzip file"),
    (b"PK\x03\x04", "a ZIP file"),
    (b"CWSEGMT1", "a Corewheel data file"),
    (b"*2\r\n$", "an append-only file"),
    (b"<?xml ", "an XML file"),
];

/// How files that consist of one entry for a password begin.
const PASSWORD_ENTRIES: &[&str] = &[
    "requirepass ",
    "masterauth ",
    "user default ",
    "REDIS_PASSWORD=",
    "COREWHEEL_REQUIREPASS=",
    "{\"password\":",
];

/// The password is the first line. The file is read only once, because it may be a pipe.
pub(crate) fn read(path: &Path) -> Result<Secret, ConfigError> {
    let shown = path.display();
    let mut bytes = zeroize::Zeroizing::new(Vec::new());
    let read =
        decoding::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| ConfigError::Credentials(format!("cannot read {shown}: {error}")))?;
    parse(&bytes).map_err(|reason| ConfigError::Credentials(format!("{shown}: {reason}")))
}

fn parse(bytes: &[u8]) -> Result<Secret, String> {
    if let Some(kind) = other_kind(bytes) {
        return Err(format!(
            "this is {kind}; the first line must be the password and nothing else"
        ));
    }
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "a password file may have at most {} MiB",
            FILE_BYTES_MAX >> 20
        ));
    }
    let password =
        client::password_in(bytes).ok_or("the first line, which is the password, is empty")?;
    Ok(Secret::new(password))
}

fn other_kind(bytes: &[u8]) -> Option<&'static str> {
    if let Some((_, kind)) = SIGNATURES
        .iter()
        .find(|(signature, _)| bytes.starts_with(signature))
    {
        return Some(kind);
    }
    let Ok(text) = str::from_utf8(bytes) else {
        let is_rdb = bytes.starts_with(b"REDIS0") || bytes.starts_with(b"VALKEY0");
        return is_rdb.then_some("an RDB file");
    };
    if PASSWORD_ENTRIES.iter().any(|start| text.starts_with(start)) {
        return Some("a configuration file");
    }
    // Any other single line may be a passphrase.
    let (first_line, _) = text.trim_end().split_once('\n')?;
    let first_line = first_line.trim();
    if first_line == "#"
        || ["# ", "###", "#!/"]
            .iter()
            .any(|start| first_line.starts_with(start))
    {
        return Some("a file that starts with a comment");
    }
    starts_configuration(first_line).then_some("a configuration file")
}

fn starts_configuration(line: &str) -> bool {
    let Some((name, _)) = line.split_once([' ', '\t', '=', ':']) else {
        return ["{", "[", "---", "<corewheel>"].contains(&line);
    };
    let name = canonical_name(name.trim_prefix("COREWHEEL_"));
    let settings = crate::catalog::descriptions().into_keys();
    let redis_directives = without_effect().chain(["include", "user"]);
    settings.chain(redis_directives).any(|known| known == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn other_kinds_of_file_are_named() {
        let files: [(&[u8], &str); 13] = [
            (b"REDIS_PASSWORD=secret\n", "configuration"),
            (b"user default on >secret ~* +@all", "configuration"),
            (b"-----BEGIN PRIVATE KEY-----\nabc\n", "PEM"),
            (b"REDIS0011\xfa\tredis-ver", "RDB"),
            (b"\x7fELF\x02\x01", "program"),
            (b"# The password\r\nsecret\r\n", "comment"),
            (b"requirepass secret\n", "configuration"),
            (b"bind 127.0.0.1\nport 6379\n", "configuration"),
            (b"daemonize yes\nport 6379\n", "configuration"),
            (b"port = 6379\ntimeout = 5\n", "configuration"),
            (
                b"COREWHEEL_MAXMEMORY=1gb\nCOREWHEEL_PORT=1\n",
                "configuration",
            ),
            (b"user default off\nuser app on\n", "configuration"),
            (b"{\n\"password\": \"secret\"\n}", "configuration"),
        ];
        for (file, kind) in files {
            assert!(
                parse(file).is_err_and(|error| error.contains(kind)),
                "{}",
                file.escape_ascii()
            );
        }
    }

    #[test]
    fn unusual_passwords_are_accepted() {
        let files: [(&[u8], &[u8]); 5] = [
            (b"port wine with cheese", b"\n\n"),
            (b"correct horse", b"\nuser: app\n"),
            (b"#4xk", b"\nrotated in May\n"),
            (b"REDIS007", b""),
            (b"\x00\x9c\xf1", b"\n\x80"),
        ];
        for (password, rest) in files {
            assert_eq!(parse(&[password, rest].concat()).unwrap().bytes(), password);
        }
    }

    #[test]
    fn an_endless_file_is_refused() {
        assert!(
            read(Path::new("/dev/zero"))
                .unwrap_err()
                .to_string()
                .contains("at most 1 MiB")
        );
    }

    proptest! {
        #[test]
        fn a_password_is_the_whole_first_line(text in "[#{ =:aé\n]{0,12}") {
            if let Ok(password) = parse(text.as_bytes()) {
                prop_assert_eq!(
                    Some(password.bytes()),
                    text.lines().next().map(str::as_bytes)
                );
            }
        }
    }
}
