//! The auxiliary data of Redis's search module: index definitions and spelling dictionaries.
//!
//! It is converted to the commands that recreate it. Encodings 17 to 27 of the indexes are known,
//! which RediSearch 2.0 to Redis 8.10 write. The data holds no documents.

use super::module::{MODULE_VERSIONS, ModuleItem, is_same_type, module_id};

/// A command's name and arguments.
pub(super) type Command = Vec<Vec<u8>>;

const INDEXES: u64 = module_id(b"ft_index0", 0);
const DICTIONARIES: u64 = module_id(b"scdtype00", 0);

// The encoding versions, named for what they added.
const VERSION_MIN: u64 = 17;
const VERSION_PATHS: u64 = 18;
const VERSION_VECTOR_BYTES: u64 = 20;
const VERSION_MULTI_VECTORS: u64 = 21;
const VERSION_TIERED_VECTORS: u64 = 22;
const VERSION_SHAPES: u64 = 23;
const VERSION_INDEX_ALL: u64 = 24;
const VERSION_VAMANA: u64 = 25;
const VERSION_RERANK: u64 = 27;
const VERSION_MAX: u64 = 27;

// The flags of an index.
const HAS_TERM_OFFSETS: u64 = 0x01;
const HAS_FIELD_FLAGS: u64 = 0x02;
const HAS_STOP_WORDS: u64 = 0x08;
const HAS_FREQUENCIES: u64 = 0x10;
const HAS_BYTE_OFFSETS: u64 = 0x40;
const HAS_SYNONYMS: u64 = 0x100;
const IS_TEMPORARY: u64 = 0x200;

// The types of a field.
const TEXT: u64 = 0x01;
const NUMERIC: u64 = 0x02;
const GEO: u64 = 0x04;
const TAG: u64 = 0x08;
const VECTOR: u64 = 0x10;
const SHAPE: u64 = 0x20;

const IS_PHONETIC: u64 = 0x08;
const IS_CASE_SENSITIVE: u64 = 0x01;
/// The flags of a field, in an order that `FT.CREATE` accepts.
const FIELD_OPTIONS: [(u64, &str); 7] = [
    (0x02, "NOSTEM"),
    (0x40, "WITHSUFFIXTRIE"),
    (0x100, "INDEXEMPTY"),
    (0x200, "INDEXMISSING"),
    (0x01, "SORTABLE"),
    (0x20, "UNF"),
    (0x04, "NOINDEX"),
];

// The algorithms of a vector field. A tiered one is followed by the number of the real one.
const FLAT: u64 = 0;
const HNSW: u64 = 1;
const TIERED: u64 = 2;
const VAMANA: u64 = 3;

// Names by their numbers in the encoding.
const ELEMENTS: [&str; 6] = ["FLOAT32", "FLOAT64", "BFLOAT16", "FLOAT16", "INT8", "UINT8"];
const METRICS: [&str; 3] = ["L2", "IP", "COSINE"];
const COORDINATES: [&str; 2] = ["FLAT", "SPHERICAL"];
const LANGUAGES: &str = "english arabic basque catalan chinese danish dutch finnish french german \
    greek hindi hungarian italian indonesian irish lithuanian nepali norwegian portuguese \
    romanian russian spanish swedish tamil turkish armenian serbian yiddish tagalog malay";

pub(super) fn is_known(id: u64) -> bool {
    is_same_type(id, INDEXES) || is_same_type(id, DICTIONARIES)
}

/// `None` if the items do not have the form that their version promises.
pub(super) fn commands(id: u64, items: &[ModuleItem]) -> Option<Vec<Command>> {
    let mut decoder = Decoder {
        items: items.iter(),
        version: id % MODULE_VERSIONS,
        commands: Vec::new(),
    };
    // Dictionaries are written after the keys, but older versions leave empty data before them.
    let count = if items.is_empty() {
        0
    } else {
        decoder.number()?
    };
    for _ in 0..count {
        if is_same_type(id, DICTIONARIES) {
            decoder.dictionary()?;
        } else if (VERSION_MIN..=VERSION_MAX).contains(&decoder.version) {
            decoder.index()?;
        } else {
            return None;
        }
    }
    decoder.items.next().is_none().then_some(decoder.commands)
}

struct Decoder<'a> {
    items: std::slice::Iter<'a, ModuleItem>,
    version: u64,
    commands: Vec<Command>,
}

fn put(command: &mut Command, word: impl ToString) {
    command.push(word.to_string().into_bytes());
}

fn put_counted(command: &mut Command, option: &str, values: Command) {
    put(command, option);
    put(command, values.len());
    command.extend(values);
}

impl Decoder<'_> {
    fn number(&mut self) -> Option<u64> {
        match self.items.next()? {
            ModuleItem::Unsigned(number) => Some(*number),
            _ => None,
        }
    }

    fn double(&mut self) -> Option<f64> {
        match self.items.next()? {
            ModuleItem::Double(number) => Some(*number),
            _ => None,
        }
    }

    /// Most strings are stored with a final zero byte.
    fn string(&mut self) -> Option<Vec<u8>> {
        match self.items.next()? {
            ModuleItem::String(bytes) => Some(bytes.trim_suffix(b"\0").to_vec()),
            _ => None,
        }
    }

    fn strings(&mut self) -> Option<Command> {
        (0..self.number()?).map(|_| self.string()).collect()
    }

    fn name_in(&mut self, names: &[&'static str]) -> Option<&'static str> {
        names.get(usize::try_from(self.number()?).ok()?).copied()
    }

    fn dictionary(&mut self) -> Option<()> {
        let mut add = vec![b"FT.DICTADD".to_vec(), self.string()?];
        for _ in 0..self.number()? {
            add.push(self.string()?);
            let _score = self.double()?;
        }
        self.commands.extend((add.len() > 2).then_some(add));
        Some(())
    }

    fn index(&mut self) -> Option<()> {
        let name = self.string()?;
        let flags = self.number()?;
        let mut schema = vec![b"SCHEMA".to_vec()];
        for _ in 0..self.number()? {
            self.field(&mut schema)?;
        }
        let mut create = vec![b"FT.CREATE".to_vec(), name.clone()];
        self.key_rule(&mut create)?;
        for (flag, option) in [
            (HAS_TERM_OFFSETS, "NOOFFSETS"),
            (HAS_BYTE_OFFSETS, "NOHL"),
            (HAS_FIELD_FLAGS, "NOFIELDS"),
            (HAS_FREQUENCIES, "NOFREQS"),
        ] {
            if flags & flag == 0 {
                put(&mut create, option);
            }
        }
        if flags & HAS_STOP_WORDS != 0 {
            put_counted(&mut create, "STOPWORDS", self.strings()?);
        }
        let mut synonyms = Vec::new();
        if flags & HAS_SYNONYMS != 0 {
            for _ in 0..self.number()? {
                let word = self.string()?;
                for group in self.strings()? {
                    synonyms.push(vec![
                        b"FT.SYNUPDATE".to_vec(),
                        name.clone(),
                        group,
                        word.clone(),
                    ]);
                }
            }
        }
        let idle_timeout_ms = self.number()?;
        if flags & IS_TEMPORARY != 0 {
            put(&mut create, "TEMPORARY");
            put(&mut create, idle_timeout_ms / 1000);
        }
        create.extend(schema);
        self.commands.push(create);
        self.commands.extend(synonyms);
        for alias in self.strings()? {
            self.commands
                .push(vec![b"FT.ALIASUPDATE".to_vec(), alias, name.clone()]);
        }
        Some(())
    }

    /// Which keys the index covers, and how they are scored.
    fn key_rule(&mut self, create: &mut Command) -> Option<()> {
        create.extend([b"ON".to_vec(), self.string()?]);
        put_counted(create, "PREFIX", self.strings()?);
        for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if self.number()? == 0 {
                continue;
            }
            let value = self.string()?;
            // RediSearch 2.0 to 2.4 store this default even if it was not given.
            if (option, &value[..]) != ("LANGUAGE_FIELD", b"__language") {
                create.extend([option.into(), value]);
            }
        }
        put(create, "SCORE");
        put(create, self.double()?);
        let languages: Vec<&str> = LANGUAGES.split(' ').collect();
        put(create, "LANGUAGE");
        put(create, self.name_in(&languages)?);
        if self.version >= VERSION_INDEX_ALL {
            let _indexes_all = self.number()?;
        }
        Some(())
    }

    fn field(&mut self, schema: &mut Command) -> Option<()> {
        let name = self.string()?;
        if self.version >= VERSION_PATHS && self.number()? == 1 {
            schema.extend([self.string()?, b"AS".to_vec()]);
        }
        schema.push(name);
        let kind = self.number()?;
        let options = self.number()?;
        let _sort_position = self.number()?;
        match kind {
            TEXT => {
                let _text_field_id = self.number()?;
                put(schema, "TEXT");
                put(schema, "WEIGHT");
                put(schema, self.double()?);
                if options & IS_PHONETIC != 0 {
                    // The language is not stored, because it has no effect.
                    schema.extend([b"PHONETIC".to_vec(), b"dm:en".to_vec()]);
                }
            }
            TAG => {
                put(schema, "TAG");
                if self.number()? & IS_CASE_SENSITIVE != 0 {
                    put(schema, "CASESENSITIVE");
                }
                let separator = self.string()?;
                if !separator.is_empty() {
                    schema.extend([b"SEPARATOR".to_vec(), separator]);
                }
            }
            NUMERIC => put(schema, "NUMERIC"),
            GEO => put(schema, "GEO"),
            SHAPE => {
                put(schema, "GEOSHAPE");
                match self.version >= VERSION_SHAPES {
                    true => put(schema, self.name_in(&COORDINATES)?),
                    false => put(schema, "FLAT"),
                }
            }
            VECTOR => self.vector(schema)?,
            _ => return None,
        }
        for (flag, option) in FIELD_OPTIONS {
            if options & flag != 0 {
                put(schema, option);
            }
        }
        Some(())
    }

    fn vector(&mut self, schema: &mut Command) -> Option<()> {
        if self.version >= VERSION_VECTOR_BYTES {
            let _vector_bytes = self.number()?;
        }
        let mut algorithm = self.number()?;
        if algorithm == TIERED && self.version >= VERSION_TIERED_VECTORS {
            algorithm = self.number()?;
            let _background_threshold = self.number()?;
        }
        let mut options = Vec::new();
        put(&mut options, "TYPE");
        put(&mut options, self.name_in(&ELEMENTS)?);
        put(&mut options, "DIM");
        put(&mut options, self.number()?);
        put(&mut options, "DISTANCE_METRIC");
        put(&mut options, self.name_in(&METRICS)?);
        if self.version >= VERSION_MULTI_VECTORS {
            let _has_several_per_document = self.number()?;
        }
        // The numbers that follow. Those without a name are capacity hints or have no effect here.
        let has_hints = self.version < VERSION_VAMANA;
        let (name, numbers): (&str, &[&str]) = match (algorithm, has_hints) {
            (FLAT, true) => ("FLAT", &["", ""]),
            (FLAT, false) => ("FLAT", &[]),
            (HNSW, true) => ("HNSW", &["", "M", "EF_CONSTRUCTION", "EF_RUNTIME"]),
            (HNSW, false) => ("HNSW", &["M", "EF_CONSTRUCTION", "EF_RUNTIME"]),
            (VAMANA, false) => (
                "SVS-VAMANA",
                &[
                    "",
                    "GRAPH_MAX_DEGREE",
                    "CONSTRUCTION_WINDOW_SIZE",
                    "",
                    "SEARCH_WINDOW_SIZE",
                ],
            ),
            _ => return None,
        };
        for option in numbers {
            let number = self.number()?;
            if !option.is_empty() {
                put(&mut options, option);
                put(&mut options, number);
            }
        }
        if algorithm != FLAT && !has_hints {
            put(&mut options, "EPSILON");
            put(&mut options, self.double()?);
        }
        if algorithm == HNSW && self.version >= VERSION_RERANK {
            let _reranks = self.number()?;
        }
        put(schema, "VECTOR");
        put_counted(schema, name, options);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Integers are unsigned, numbers with a point are doubles, and other words are strings.
    fn items(text: &str) -> Vec<ModuleItem> {
        let item = |word: &str| match (word.parse(), word.parse()) {
            (Ok(number), _) => ModuleItem::Unsigned(number),
            (_, Ok(number)) => ModuleItem::Double(number),
            _ => ModuleItem::String(format!("{word}\0").into_bytes()),
        };
        text.split_whitespace().map(item).collect()
    }

    fn decoded(id: u64, items: &[ModuleItem]) -> Option<Vec<String>> {
        let line = |command: Command| String::from_utf8_lossy(&command.join(&b' ')).into_owned();
        Some(commands(id, items)?.into_iter().map(line).collect())
    }

    const INDEX: &str = "1 books 347 3 \
        title 1 $.t 1 11 0 0 2.5   kind 0 8 0 9 1 ;   v 0 16 0 9 16 2 1 1024 0 4 2 0 8 90 7 0.5 1 \
        JSON 1 b: 1 @kind!='' 0 0 0 1.0 9 0   1 der   1 car 1 g   0   1 current";

    #[test]
    fn an_index_becomes_its_commands() {
        assert_eq!(
            decoded(INDEXES + VERSION_MAX, &items(INDEX)).unwrap(),
            [
                "FT.CREATE books ON JSON PREFIX 1 b: FILTER @kind!='' SCORE 1 LANGUAGE german \
                 STOPWORDS 1 der SCHEMA $.t AS title TEXT WEIGHT 2.5 PHONETIC dm:en NOSTEM \
                 SORTABLE kind TAG CASESENSITIVE SEPARATOR ; v VECTOR HNSW 14 TYPE FLOAT32 DIM 4 \
                 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 90 EF_RUNTIME 7 EPSILON 0.5",
                "FT.SYNUPDATE books g car",
                "FT.ALIASUPDATE current books",
            ]
        );
        let dictionaries = decoded(DICTIONARIES, &items("2 empty 0 d 2 a 1.0 b 1.0"));
        assert_eq!(dictionaries.unwrap(), ["FT.DICTADD d a b"]);
    }

    #[test]
    fn other_versions_and_damaged_data_are_not_guessed() {
        for version in [0, VERSION_RERANK - 1, VERSION_MAX + 1] {
            assert_eq!(decoded(INDEXES + version, &items(INDEX)), None);
        }
        let mut accepted = 0;
        for position in 0..items(INDEX).len() {
            assert!(
                position == 0
                    || commands(INDEXES + VERSION_MAX, &items(INDEX)[..position]).is_none()
            );
            for number in [0, 1, 2, 3, 32, u64::MAX] {
                let mut damaged = items(INDEX);
                damaged[position] = ModuleItem::Unsigned(number);
                accepted += usize::from(commands(INDEXES + VERSION_MAX, &damaged).is_some());
            }
        }
        assert!(accepted > 0);
    }
}
