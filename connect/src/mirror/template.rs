//! The templates of keys and tags, such as `user:{id}`, and the SQL names in options.

/// The error is a message.
type Parsed<T> = Result<T, String>;

#[derive(Clone)]
pub(crate) struct Template {
    /// The fixed text before the first column.
    prefix: String,
    /// Each column, with the fixed text that follows it.
    columns: Vec<(String, String)>,
}

impl Template {
    /// `{{` and `}}` stand for braces.
    pub(crate) fn parse(text: &str) -> Parsed<Template> {
        let unbalanced = || format!("{text:?} has an unmatched brace; write {{{{ or }}}} for one");
        let mut template = Template {
            prefix: String::new(),
            columns: Vec::new(),
        };
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            rest = &rest[first.len_utf8()..];
            let is_brace = matches!(first, '{' | '}');
            if is_brace && rest.starts_with(first) {
                rest = &rest[1..];
            } else if first == '{' {
                let (name, after) = split_unquoted(rest, '}').ok_or_else(unbalanced)?;
                template
                    .columns
                    .push((parse_identifier(name)?, String::new()));
                rest = after;
                continue;
            } else if is_brace {
                return Err(unbalanced());
            }
            match template.columns.last_mut() {
                Some((_, fixed)) => fixed.push(first),
                None => template.prefix.push(first),
            }
        }
        Ok(template)
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(super) fn columns(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|(name, _)| name.as_str())
    }

    /// `None` if a column has no value.
    pub(crate) fn render<'a>(&self, value_of: impl Fn(&str) -> Option<&'a str>) -> Option<String> {
        let mut text = self.prefix.clone();
        for (column, fixed) in &self.columns {
            text += value_of(column)?;
            text += fixed;
        }
        Some(text)
    }

    /// Whether some values give `key`. `allows` decides which bytes a column can contain.
    pub(crate) fn can_produce(&self, key: &[u8], allows: impl Fn(&str, u8) -> bool) -> bool {
        let Some(key) = key.strip_prefix(self.prefix.as_bytes()) else {
            return false;
        };
        // By offset, whether the parts so far can end there.
        let mut can_end = vec![false; key.len() + 1];
        can_end[0] = true;
        for (column, fixed) in &self.columns {
            let mut next = vec![false; key.len() + 1];
            let mut is_in_value = false;
            for offset in 0..=key.len() {
                is_in_value |= can_end[offset];
                if is_in_value && key[offset..].starts_with(fixed.as_bytes()) {
                    next[offset + fixed.len()] = true;
                }
                is_in_value &= key.get(offset).is_some_and(|byte| allows(column, *byte));
            }
            can_end = next;
        }
        can_end[key.len()]
    }
}

/// As in SQL, a name keeps its upper-case letters only in double quotes.
pub(super) fn parse_identifier(text: &str) -> Parsed<String> {
    let text = text.trim();
    match text.strip_circumfix('"', '"') {
        Some(quoted) => Ok(quoted.replace("\"\"", "\"")),
        None if text.is_empty() || text.contains('"') => {
            Err(format!("{text:?} is not a column's name"))
        }
        None => Ok(text.to_ascii_lowercase()),
    }
}

/// Splits at the first `separator` outside double quotes.
pub(super) fn split_unquoted(text: &str, separator: char) -> Option<(&str, &str)> {
    let mut is_quoted = false;
    text.split_once(|character| {
        is_quoted ^= character == '"';
        character == separator && !is_quoted
    })
}
