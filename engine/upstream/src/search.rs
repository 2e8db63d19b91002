//! The commands with which a primary changes its search indexes.
//!
//! Redis propagates internal forms that succeed if the change has been made before. Here they
//! become the public commands, and [`is_repeated_definition`] recognizes the error of a repetition.

use wire::error::SearchError;
use wire::{Args, ServerError};

/// The public command, and the internal forms of it.
const FORMS: [(&str, &[&str]); 9] = [
    ("FT.CREATE", &["FT._CREATEIFNX"]),
    ("FT.ALTER", &["FT._ALTERIFNX"]),
    ("FT.DROPINDEX", &["FT._DROPINDEXIFX", "FT._DROPIFX"]),
    ("FT.ALIASADD", &["FT._ALIASADDIFNX"]),
    ("FT.ALIASDEL", &["FT._ALIASDELIFX"]),
    ("FT.ALIASUPDATE", &[]),
    ("FT.SYNUPDATE", &[]),
    ("FT.DICTADD", &[]),
    ("FT.DICTDEL", &[]),
];

/// The command to run for one that changes a definition. `None` for any other command.
pub fn search_definition(args: Args<'_>) -> Option<Vec<&[u8]>> {
    let name = args.get(0);
    // The name has this prefix except in Redis Enterprise.
    let name = name.trim_prefix(b"_");
    if args.len() < 2 || !name.get(..3)?.eq_ignore_ascii_case(b"FT.") {
        return None;
    }
    let is_named = |other: &&str| name.eq_ignore_ascii_case(other.as_bytes());
    let (public, _) = FORMS
        .iter()
        .find(|(public, internal)| is_named(public) || internal.iter().any(is_named))?;
    let mut command: Vec<&[u8]> = args.iter_from(0).collect();
    command[0] = public.as_bytes();
    match *public {
        // The primary propagates the deletions of the documents itself.
        "FT.DROPINDEX" => command.truncate(2),
        // Redis also indexes the skipped keys once it restarts or replicates them.
        "FT.CREATE" | "FT.ALTER" => {
            let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let mut options = command
                .iter()
                .skip(2)
                .take_while(|word| !is(word, "SCHEMA"));
            if let Some(position) = options.position(|word| is(word, "SKIPINITIALSCAN")) {
                command.remove(2 + position);
            }
        }
        _ => {}
    }
    Some(command)
}

/// Whether a command of [`search_definition`] failed only because it has had its effect before.
pub fn is_repeated_definition(error: &str) -> bool {
    matches!(
        ServerError::parse(error),
        ServerError::Search(
            SearchError::IndexExists
                | SearchError::AliasExists
                | SearchError::UnknownIndexToDrop
                | SearchError::UnknownAlias
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{Limits, parse, put_request};

    #[test]
    fn internal_forms_become_public_commands() {
        for (propagated, expected) in [
            (
                "_FT._CREATEIFNX i SKIPINITIALSCAN SCHEMA SKIPINITIALSCAN TAG",
                Some("FT.CREATE i SCHEMA SKIPINITIALSCAN TAG"),
            ),
            ("FT._DROPINDEXIFX i _FORCEKEEPDOCS", Some("FT.DROPINDEX i")),
            ("ft.dropindex i DD", Some("FT.DROPINDEX i")),
            ("_FT.SYNUPDATE i g a", Some("FT.SYNUPDATE i g a")),
            ("FT.SUGADD k a 1", None),
            ("FT.CREATE", None),
            ("_ i", None),
        ] {
            let words: Vec<&[u8]> = propagated.split(' ').map(str::as_bytes).collect();
            let mut raw = Vec::new();
            let mut spans = Vec::new();
            put_request(&mut raw, &words);
            parse(&raw, &Limits::OPEN, &mut spans);
            let command = search_definition(Args::new(&raw, &spans));
            let command = command.map(|words| String::from_utf8(words.join(&b' ')).unwrap());
            assert_eq!(command.as_deref(), expected);
        }
    }
}
