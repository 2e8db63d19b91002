//! Distinguishes a mistaken query parameter from a harmless extra, such as a cache buster or a
//! tracking parameter.

/// What Redis and other APIs call a parameter, and its name here.
const SYNONYMS: &[(&str, &str)] = &[
    ("database", "namespace"),
    ("db", "namespace"),
    ("match", "pattern"),
    ("ns", "namespace"),
    ("rev", "revision"),
    ("revision", "from"),
    ("status", "state"),
];
/// In a shorter name, replacing a letter often gives an unrelated word, such as `code` for `node`.
const LETTERS_FOR_REPLACEMENT_MIN: usize = 5;
/// In a shorter name, two edits do, such as `session` for `version`.
const LETTERS_FOR_TWO_EDITS_MIN: usize = 8;
const EDITS_MAX: usize = 2;
/// A shorter first word, such as the `at` of `at_time`, does not identify a parameter.
const FIRST_WORD_LETTERS_MIN: usize = 4;

/// The first undeclared name in `query` that was probably meant to be a declared one, and that one.
pub(super) fn find<'a>(
    query: &'a [(String, String)],
    declared: &[&'a str],
) -> Option<(&'a str, &'a str)> {
    // A caller who also sends the right name gets the answer that it asked for.
    let missing: Vec<&str> = declared
        .iter()
        .copied()
        .filter(|known| query.iter().all(|(name, _)| name != known))
        .collect();
    // By convention, a leading underscore marks a parameter that is not meant for the server.
    let mut undeclared = query
        .iter()
        .filter(|(name, _)| !name.starts_with('_') && !declared.contains(&name.as_str()));
    undeclared.find_map(|(name, value)| {
        let intended = *missing.iter().find(|known| resembles(name, known))?;
        let is_default = intended == "namespace" && value == "0";
        (!is_default).then_some((name.as_str(), intended))
    })
}

fn resembles(name: &str, declared: &str) -> bool {
    let given = letters(name);
    let is_synonym = SYNONYMS.contains(&(given.as_str(), declared));
    let is_first_word = declared
        .split_once('_')
        .is_some_and(|(word, _)| word == given && word.len() >= FIRST_WORD_LETTERS_MIN);
    is_synonym || is_first_word || is_typo(&given, &letters(declared))
}

/// Drops case and punctuation, so that `keysOnly` and `keys-only` equal `keys_only`.
fn letters(name: &str) -> String {
    name.chars()
        .filter(|letter| letter.is_alphanumeric())
        .flat_map(char::to_lowercase)
        .collect()
}

fn is_typo(given: &str, declared: &str) -> bool {
    // This also bounds the work for a long name.
    if given.len().abs_diff(declared.len()) > EDITS_MAX {
        return false;
    }
    match strsim::osa_distance(given, declared) {
        0 => true,
        1 => {
            let is_replacement =
                strsim::hamming(given, declared).is_ok_and(|differing| differing == 1);
            !is_replacement || declared.len() >= LETTERS_FOR_REPLACEMENT_MIN
        }
        EDITS_MAX => declared.len() >= LETTERS_FOR_TWO_EDITS_MIN,
        _ => false,
    }
}
