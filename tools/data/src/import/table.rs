//! Turns each row of an ordinary table into a hash, whose key comes from `--hash-key`.

use csv::ByteRecord;
use shards::Kind;
use shards::rdb;

/// Text with `{COLUMN}` in it. `{{` and `}}` stand for the braces of a hash tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyTemplate(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(char),
    Column(String),
}

impl KeyTemplate {
    pub(super) fn parse(text: &str) -> Result<KeyTemplate, &'static str> {
        const EXPECTED: &str = "expected text with a column's name in braces, such as user:{id}";
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            rest = &rest[first.len_utf8()..];
            match first {
                '{' | '}' if rest.starts_with(first) => {
                    parts.push(Part::Text(first));
                    rest = &rest[1..];
                }
                '{' => {
                    let (name, after) = rest.split_once('}').ok_or(EXPECTED)?;
                    if name.trim().is_empty() {
                        return Err(EXPECTED);
                    }
                    parts.push(Part::Column(name.trim().to_owned()));
                    rest = after;
                }
                '}' => return Err(EXPECTED),
                _ => parts.push(Part::Text(first)),
            }
        }
        let template = KeyTemplate(parts);
        match template.columns().is_empty() {
            true => Err(EXPECTED),
            false => Ok(template),
        }
    }

    pub(super) fn columns(&self) -> Vec<&str> {
        let columns = self.0.iter().filter_map(|part| match part {
            Part::Column(name) => Some(name.as_str()),
            Part::Text(_) => None,
        });
        columns.collect()
    }

    /// The key and the hash of a row. Each cell becomes a field, even an empty one.
    pub(super) fn hash_of(
        &self,
        header: &ByteRecord,
        row: &ByteRecord,
    ) -> Result<(String, rdb::Decoded<'static>), String> {
        let fields = fields_of(header, row)?;
        let mut key = String::new();
        for part in &self.0 {
            match part {
                Part::Text(character) => key.push(*character),
                Part::Column(wanted) => {
                    let exact = fields.iter().find(|(name, _)| name == wanted);
                    let mut others = fields.iter();
                    let found =
                        exact.or(others.find(|(name, _)| name.eq_ignore_ascii_case(wanted)));
                    let cell = found.map_or("", |(_, cell)| cell);
                    if cell.trim().is_empty() {
                        return Err(format!(
                            "column \"{wanted}\" is empty, but the key needs it"
                        ));
                    }
                    key.push_str(cell);
                }
            }
        }
        let elements = fields.iter().flat_map(|(name, cell)| [*name, *cell]);
        let elements: Vec<Vec<u8>> = elements.map(Vec::from).collect();
        Ok((key, rdb::Decoded::from_elements(Kind::Hash, &elements)?))
    }
}

/// Fails if two columns would become the same field.
pub(super) fn check_header(header: &ByteRecord) -> Result<(), String> {
    let mut names = std::collections::HashSet::new();
    let mut named = header
        .iter()
        .map(<[u8]>::trim_ascii)
        .filter(|name| !name.is_empty());
    match named.find(|name| !names.insert(*name)) {
        Some(name) => Err(format!("column \"{}\" appears twice", name.escape_ascii())),
        None => Ok(()),
    }
}

fn fields_of<'a>(
    header: &'a ByteRecord,
    row: &'a ByteRecord,
) -> Result<Vec<(&'a str, &'a str)>, String> {
    let utf8 = |bytes| std::str::from_utf8(bytes).map_err(|_| super::text::NOT_UTF8);
    let mut fields = Vec::new();
    for index in 0..header.len().max(row.len()) {
        let name = header.get(index).map(utf8).transpose()?.map(str::trim);
        match (name, row.get(index).map(utf8).transpose()?) {
            // Spreadsheets pad rows with delimiters.
            (None | Some(""), None | Some("")) => {}
            (None, _) => return Err(super::text::TOO_MANY_CELLS.into()),
            (Some(""), _) => {
                return Err(format!(
                    "column {} has a value but no name; name or remove it (pandas: index=False)",
                    index + 1
                ));
            }
            (_, None) => return Err("fewer cells than the header has".into()),
            (Some(name), Some(cell)) => fields.push((name, cell)),
        }
    }
    Ok(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_names_columns_and_may_have_a_hash_tag() {
        let header = ByteRecord::from(vec!["ID", " shop ", "note", ""]);
        let row = ByteRecord::from(vec!["007", "é", ""]);
        let template = KeyTemplate::parse("{{{shop}}}:{id}").unwrap();
        let (key, hash) = template.hash_of(&header, &row).unwrap();
        assert_eq!(key, "{é}:007");
        assert_eq!(hash.collection().unwrap().pairs().count(), 3);
        let error = KeyTemplate::parse("{note}").unwrap().hash_of(&header, &row);
        assert!(error.is_err_and(|text| text.contains("\"note\" is empty")));
        for text in ["", "user", "{", "{}", "a}{id}", "{{id}}"] {
            assert!(KeyTemplate::parse(text).is_err(), "{text}");
        }
    }
}
