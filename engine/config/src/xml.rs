//! Reads an XML configuration: a root element with one child per setting. A repeated child makes a
//! list.

use crate::redis_conf::directives::canonical_name;
use quick_xml::Reader;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::Event;
use std::collections::BTreeMap;
use std::error::Error;

/// The settings that may be repeated.
const LISTS: &[&str] = &[
    "access-log-prefixes",
    "bind",
    "join",
    "leader-region",
    "node-tags",
    "peers",
    "role",
    "user",
];

/// Errors name the line.
pub(crate) fn parse(text: &str) -> Result<BTreeMap<String, Option<toml::Value>>, String> {
    if text.contains('\0') {
        return Err("it has zero bytes; save it as UTF-8".to_owned());
    }
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let settings = read_settings(&mut reader).map_err(|error| {
        let read = text.bytes().take(reader.buffer_position() as usize);
        let line = 1 + read.filter(|byte| *byte == b'\n').count();
        // The parser's own message gives only the kind of error.
        let cause = error.source().unwrap_or(&*error);
        format!("line {line}: {cause}")
    })?;
    let value = |mut items: Vec<String>| {
        if items.len() == 1 {
            items.remove(0).into()
        } else {
            toml::Value::from(items)
        }
    };
    Ok(settings
        .into_iter()
        .map(|(name, items)| (name, Some(value(items))))
        .collect())
}

fn read_settings(
    reader: &mut Reader<&[u8]>,
) -> Result<BTreeMap<String, Vec<String>>, Box<dyn Error>> {
    let mut settings = BTreeMap::<String, Vec<String>>::new();
    let mut value = String::new();
    let mut depth = 0;
    let mut has_root = false;
    loop {
        match reader.read_event()? {
            Event::Start(_) if depth == 0 && has_root => {
                return Err("there is a second root element".into());
            }
            Event::Start(_) if depth == 2 => {
                return Err("a setting has no child elements; repeat it to give a list".into());
            }
            Event::Start(element) if depth == 1 && element.attributes().next().is_some() => {
                return Err("a setting has no attributes; write <NAME>VALUE</NAME>".into());
            }
            Event::Start(element)
                if depth == 0
                    && element
                        .attributes()
                        .flatten()
                        .any(|own| !is_about_schema(own.key.as_ref())) =>
            {
                return Err("settings are child elements of the root, not its attributes".into());
            }
            Event::Start(_) => {
                depth += 1;
                has_root = true;
            }
            Event::End(element) => {
                if depth == 2 {
                    let name = canonical_name(element.local_name().as_ref());
                    if settings.contains_key(&name) && !LISTS.contains(&name.as_str()) {
                        return Err(format!("{name} is given twice").into());
                    }
                    settings
                        .entry(name)
                        .or_default()
                        .push(std::mem::take(&mut value).trim_ascii().to_owned());
                }
                depth -= 1;
            }
            Event::Text(text) if depth < 2 && text.trim_ascii().is_empty() => {}
            Event::Text(text) => value += &text.xml10_content(),
            Event::CData(text) => value += &text.xml10_content(),
            Event::GeneralRef(reference) => match reference.resolve_char_ref()? {
                Some(character) => value.push(character),
                None => {
                    value += resolve_predefined_entity(&reference)
                        .ok_or("unknown entity; write & as &amp;")?
                }
            },
            Event::DocType(_) => return Err("a document type declaration is not supported".into()),
            Event::Eof if depth == 0 && has_root => return Ok(settings),
            Event::Eof => return Err("the root element is missing or not closed".into()),
            Event::Empty(_) | Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
        }
        if depth < 2 && !value.is_empty() {
            return Err("there is text outside a setting".into());
        }
    }
}

fn is_about_schema(attribute: &str) -> bool {
    attribute == "xmlns" || attribute.contains(':')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn children_are_settings_and_repeats_are_lists() {
        let text = "<?xml version='1.0'?>\r\n<c xmlns='urn:x'><!-- note --><log_file/>
            <user> a &gt;pw &#x26;* </user><user><![CDATA[b >pw]]></user></c>";
        let expected = [
            ("log-file".to_owned(), Some("".into())),
            ("user".to_owned(), Some(vec!["a >pw &*", "b >pw"].into())),
        ];
        assert_eq!(parse(text), Ok(expected.into()));
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (text, cause) in [
            (
                "<c>\n<bind><ip>1</ip></bind></c>",
                "line 2: a setting has no child elements",
            ),
            ("<c><port value='1'/></c>", "no attributes"),
            ("<c port='1'/>", "not its attributes"),
            ("<c><port>1</prot></c>", "prot"),
            ("<c><port>1</port>", "not closed"),
            ("<c>port 1</c>", "outside a setting"),
            ("<c/><c/>", "second root"),
            (
                "<c><dir>a</dir>\n<dir>b</dir></c>",
                "line 2: dir is given twice",
            ),
            ("\0<\0c\0/\0>", "UTF-8"),
            ("<c><dir>&home;</dir></c>", "unknown entity"),
            (
                "<!DOCTYPE c [<!ENTITY e SYSTEM 'file:///x'>]><c/>",
                "document type",
            ),
        ] {
            assert!(
                parse(text).is_err_and(|error| error.contains(cause)),
                "{text}: {:?}",
                parse(text)
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(
            text in "(</?[ab]/?>|&#?[a-z0-9]{0,3};?|<!--|-->|<!\\[CDATA\\[|]]>|[ é\n<>])*"
        ) {
            prop_assert!(
                parse(&text)
                    .err()
                    .is_none_or(|error| error.starts_with("line "))
            );
        }
    }
}
