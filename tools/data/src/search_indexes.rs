//! Reads the search indexes of running servers, as the commands that create them.

use crate::ToolError;
use crate::deployment::Deployment;
use crate::reply::{items, text, value_of};
use upstream::Answer;

/// A command's name and arguments.
pub(crate) type Command = Vec<Vec<u8>>;

/// The auxiliary field in which an export keeps one such command: the base64 form of a RESP array
/// of the database, then the command.
pub(crate) const RDB_FIELD: &str = "corewheel-search";

/// More than `databases` can be in Corewheel.
const DATABASES_MAX: u32 = 1025;

pub(crate) struct Index {
    pub(crate) db: u32,
    pub(crate) name: Vec<u8>,
    /// `FT.CREATE`, then those for aliases and synonyms. `None` if `FT.INFO` was not understood.
    pub(crate) commands: Option<Vec<Command>>,
}

/// There are none if the source lacks or denies `FT._LIST`.
pub(crate) fn read(source: &mut Deployment) -> Result<Vec<Index>, ToolError> {
    let mut indexes = Vec::new();
    // Redis has indexes only in database 0, and lists them in every database.
    let databases = if source.is_corewheel() {
        DATABASES_MAX
    } else {
        1
    };
    for db in 0..databases {
        let selected = source.call_any(None, &[b"SELECT", db.to_string().as_bytes()])?;
        if let Answer::Error(error) = selected {
            match wire::ServerError::parse(&error) {
                wire::ServerError::DatabaseDenied => continue,
                _ => break,
            }
        }
        let names = source.call_any(Some(db), &[b"FT._LIST"])?;
        for name in items(&names).iter().filter_map(text) {
            let info = source.call_any(Some(db), &[b"FT.INFO", name])?;
            let synonyms = source.call_any(Some(db), &[b"FT.SYNDUMP", name])?;
            // Redis 8.10 lists aliases by a command, and Corewheel in `FT.INFO`.
            let aliases = match value_of(&info, "aliases") {
                Some(aliases) => aliases.clone(),
                None => source.call_any(Some(db), &[b"FT.ALIASLIST", name])?,
            };
            let commands = create_command(name, &info).map(|create| {
                let mut commands = vec![create];
                commands.extend(alias_commands(name, &aliases));
                commands.extend(synonym_commands(name, &synonyms));
                commands
            });
            indexes.push(Index {
                db,
                name: name.to_vec(),
                commands,
            });
        }
    }
    Ok(indexes)
}

fn command(words: &[&[u8]]) -> Command {
    words.iter().map(|word| word.to_vec()).collect()
}

fn alias_commands(index: &[u8], aliases: &Answer) -> Vec<Command> {
    let aliases = items(aliases).iter().filter_map(text);
    aliases
        .map(|alias| command(&[b"FT.ALIASUPDATE", alias, index]))
        .collect()
}

fn synonym_commands(index: &[u8], synonyms: &Answer) -> Vec<Command> {
    let mut commands = Vec::new();
    for pair in items(synonyms).as_chunks::<2>().0 {
        for group in items(&pair[1]).iter().filter_map(text) {
            commands
                .extend(text(&pair[0]).map(|word| command(&[b"FT.SYNUPDATE", index, group, word])));
        }
    }
    commands
}

/// A string or a number, as an argument.
fn argument(reply: &Answer) -> Option<Vec<u8>> {
    match reply {
        Answer::Integer(number) => Some(number.to_string().into_bytes()),
        other => text(other).map(<[u8]>::to_vec),
    }
}

fn arguments(list: &Answer) -> Option<Command> {
    items(list).iter().map(argument).collect()
}

fn put_counted(command: &mut Command, option: &[u8], values: Command) {
    command.extend([option.to_vec(), values.len().to_string().into_bytes()]);
    command.extend(values);
}

fn create_command(name: &[u8], info: &Answer) -> Option<Command> {
    let mut create = command(&[b"FT.CREATE"]);
    if let Some(exact) = value_of(info, "create_arguments") {
        create.extend(arguments(exact)?);
        return Some(create);
    }
    let definition = value_of(info, "index_definition")?;
    create.push(name.to_vec());
    for (reported, option) in [
        ("key_type", "ON"),
        ("filter", "FILTER"),
        ("default_language", "LANGUAGE"),
        ("language_field", "LANGUAGE_FIELD"),
        ("default_score", "SCORE"),
        ("score_field", "SCORE_FIELD"),
        ("payload_field", "PAYLOAD_FIELD"),
    ] {
        if let Some(value) = value_of(definition, reported) {
            create.extend([option.into(), argument(value)?]);
        }
    }
    put_counted(
        &mut create,
        b"PREFIX",
        arguments(value_of(definition, "prefixes")?)?,
    );
    if let Some(options) = value_of(info, "index_options") {
        create.extend(arguments(options)?);
    }
    if let Some(words) = value_of(info, "stopwords_list") {
        put_counted(&mut create, b"STOPWORDS", arguments(words)?);
    }
    create.push(b"SCHEMA".into());
    for attribute in items(value_of(info, "attributes")?) {
        put_field(&mut create, attribute)?;
    }
    Some(create)
}

/// A field is reported as names with values, and then options without a value.
fn put_field(create: &mut Command, attribute: &Answer) -> Option<()> {
    const FLAGS: [&[u8]; 8] = [
        b"CASESENSITIVE",
        b"NOSTEM",
        b"WITHSUFFIXTRIE",
        b"INDEXEMPTY",
        b"INDEXMISSING",
        b"SORTABLE",
        b"UNF",
        b"NOINDEX",
    ];
    let value = |name| value_of(attribute, name).and_then(argument);
    let kind = value("type")?;
    create.extend([value("identifier")?, b"AS".into(), value("attribute")?]);
    create.push(kind.clone());
    if kind == b"VECTOR" {
        put_vector_options(create, attribute)?;
    }
    create.extend(value("coord_system"));
    for option in ["WEIGHT", "SEPARATOR"] {
        if let Some(value) = value(option).filter(|value| !value.is_empty()) {
            create.extend([option.into(), value]);
        }
    }
    // The first three values are names, which may look like options.
    let options = items(attribute).get(6..)?;
    let is_set = |flag: &&[u8]| options.iter().any(|option| text(option) == Some(flag));
    create.extend(FLAGS.into_iter().filter(is_set).map(<[u8]>::to_vec));
    Some(())
}

fn put_vector_options(create: &mut Command, attribute: &Answer) -> Option<()> {
    // Valkey nests them.
    let nested = value_of(attribute, "index");
    let mut algorithm = value_of(nested.unwrap_or(attribute), "algorithm")?;
    let places = [Some(attribute), nested, Some(algorithm)];
    if let Some(name) = value_of(algorithm, "name") {
        algorithm = name;
    }
    let mut options = Vec::new();
    for (reported, option) in [
        ("data_type", "TYPE"),
        ("dim", "DIM"),
        ("dimensions", "DIM"),
        ("distance_metric", "DISTANCE_METRIC"),
        ("M", "M"),
        ("m", "M"),
        ("ef_construction", "EF_CONSTRUCTION"),
        ("ef_runtime", "EF_RUNTIME"),
        ("graph_max_degree", "GRAPH_MAX_DEGREE"),
        ("construction_window_size", "CONSTRUCTION_WINDOW_SIZE"),
    ] {
        let mut places = places.iter().flatten();
        if let Some(value) = places.find_map(|place| value_of(place, reported)) {
            options.extend([option.into(), argument(value)?]);
        }
    }
    put_counted(create, &argument(algorithm)?, options);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words are strings, and brackets enclose arrays.
    fn reply(words: &mut std::str::SplitWhitespace<'_>) -> Answer {
        let mut items = Vec::new();
        while let Some(word) = words.next() {
            items.push(match word {
                "[" => reply(words),
                "]" => break,
                "''" => Answer::Status(String::new()),
                word => word
                    .parse()
                    .map_or(Answer::Status(word.into()), Answer::Integer),
            });
        }
        Answer::Array(items)
    }

    #[test]
    fn the_reply_of_redis_gives_the_definition() {
        let info = "index_name i index_options [ NOHL ] \
            index_definition [ key_type JSON prefixes [ a: b: ] default_score 1 \
            indexes_all false ] attributes [ \
              [ identifier $.t attribute UNF type TEXT WEIGHT 2 SORTABLE NOSTEM ] \
              [ identifier $.g attribute g type TAG SEPARATOR '' CASESENSITIVE ] \
              [ identifier $.s attribute s type GEOSHAPE coord_system FLAT ] \
              [ identifier $.v attribute v type VECTOR algorithm HNSW data_type FLOAT32 dim 4 \
                distance_metric L2 M 8 ] \
            ] stopwords_list [ x ]";
        let create = create_command(b"i", &reply(&mut info.split_whitespace())).unwrap();
        assert_eq!(
            String::from_utf8(create.join(&b' ')).unwrap(),
            "FT.CREATE i ON JSON SCORE 1 PREFIX 2 a: b: NOHL STOPWORDS 1 x SCHEMA \
             $.t AS UNF TEXT WEIGHT 2 NOSTEM SORTABLE $.g AS g TAG CASESENSITIVE \
             $.s AS s GEOSHAPE FLAT \
             $.v AS v VECTOR HNSW 8 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2 M 8"
        );
        let arguments: Vec<&[u8]> = create[1..].iter().map(Vec::as_slice).collect();
        assert!(search::Schema::parse(&arguments).is_ok());
        assert_eq!(create_command(b"i", &Answer::Error("ERR".into())), None);
    }
}
