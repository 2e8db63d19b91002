//! The grammar of statements that change the catalog.

use sql_planner::schema::{Identity, Privilege, ReferentialAction};
use sql_planner::syntax_error;
use sql_types::{Error, NO_TYPMOD, Result, Type};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::tokenizer::Token;

use super::{
    Alteration, ColumnChange, ColumnDefinition, ConstraintDefinition, Ddl, Grant, IndexDefinition, KeyDefinition, ObjectKind, Parser,
    QueryDefinition, Reference, RelationDefinition, Role, Rule, SequenceOption, ValueSource,
};

const UNSUPPORTED_OBJECTS: &str = "ACCESS METHOD, AGGREGATE, CAST, COLLATION, CONSTRAINT, CONVERSION, DATABASE, DEFAULT PRIVILEGES, \
    DOMAIN, EVENT TRIGGER, EXTENSION, FOREIGN, FUNCTION, GLOBAL TEMPORARY, GROUP, LANGUAGE, LARGE OBJECT, LOCAL TEMPORARY, OPERATOR, \
    OWNED, POLICY, PROCEDURE, PUBLICATION, RECURSIVE VIEW, ROLE, ROUTINE, RULE, SERVER, STATISTICS, SUBSCRIPTION, SYSTEM, TABLESPACE, \
    TEMP, TEMPORARY, TEXT SEARCH, TRANSFORM, TRIGGER, TYPE, USER";
const TABLE_CONSTRAINTS: &[&str] = &["CONSTRAINT", "PRIMARY KEY", "UNIQUE", "CHECK", "FOREIGN KEY", "EXCLUDE USING", "EXCLUDE ("];

/// A kind of object and the command tags of its statements.
#[derive(Clone, Copy)]
struct Object {
    kind: ObjectKind,
    create: &'static str,
    alter: &'static str,
    drop: &'static str,
}

macro_rules! objects {
    ($($phrase:literal => $kind:ident),*) => {
        &[$(($phrase, Object {
            kind: ObjectKind::$kind,
            create: concat!("CREATE ", $phrase),
            alter: concat!("ALTER ", $phrase),
            drop: concat!("DROP ", $phrase),
        })),*]
    };
}

const OBJECTS: &[(&str, Object)] = objects! {
    "TABLE" => Table, "VIEW" => View, "MATERIALIZED VIEW" => MaterializedView, "SEQUENCE" => Sequence, "INDEX" => Index, "SCHEMA" => Schema
};

impl Parser {
    /// Parses what follows `verb`, and returns it with its command tag.
    pub(super) fn ddl(&mut self, verb: &str) -> Result<Option<(Ddl, &'static str)>> {
        // sqlparser prints such names wrongly, which would change the meaning of stored expressions.
        for token in (self.0.index()..).map(|index| &self.0.token_at(index).token).take_while(|token| **token != Token::EOF) {
            if matches!(token, Token::Word(word) if word.value.contains("\"\"") || word.value.contains("\\\"")) {
                return Err(Error::unsupported("a name in which a double quote follows a double quote or backslash"));
            }
        }
        Ok(Some(match verb {
            "CREATE" => self.create()?,
            "ALTER" => {
                let Object { kind, alter, .. } = self.object(verb)?;
                let (if_exists, name) = (self.eat("IF EXISTS"), self.table_name()?);
                (Ddl::Alter { kind, name, if_exists, actions: self.list(|parser| parser.alteration(kind))? }, alter)
            }
            "DROP" => {
                let Object { kind, drop, .. } = self.object(verb)?;
                self.eat("CONCURRENTLY");
                (Ddl::Drop { kind, if_exists: self.eat("IF EXISTS"), names: self.list(Self::name)?, cascade: self.cascade() }, drop)
            }
            "TRUNCATE" => {
                self.eat("TABLE");
                let names = self.list(Self::table_name)?;
                let restart_identity = !self.eat("CONTINUE IDENTITY") && self.eat("RESTART IDENTITY");
                (Ddl::Truncate { names, restart_identity, cascade: self.cascade() }, "TRUNCATE TABLE")
            }
            "REFRESH" => {
                self.expect("MATERIALIZED VIEW")?;
                self.eat("CONCURRENTLY");
                (Ddl::Refresh { name: self.name()?, with_data: self.with_data() }, "REFRESH MATERIALIZED VIEW")
            }
            "GRANT" => (self.grant(verb)?, "GRANT"),
            "REVOKE" => (self.grant(verb)?, "REVOKE"),
            "COMMENT" => (self.comment()?, "COMMENT"),
            _ => return Ok(None),
        }))
    }

    fn object(&mut self, verb: &str) -> Result<Object> {
        self.reject(verb, UNSUPPORTED_OBJECTS)?;
        self.choose(OBJECTS)
    }

    fn cascade(&mut self) -> bool {
        !self.eat("RESTRICT") && self.eat("CASCADE")
    }

    fn with_data(&mut self) -> bool {
        self.eat("WITH DATA") || !self.eat("WITH NO DATA")
    }

    fn create(&mut self) -> Result<(Ddl, &'static str)> {
        let replace = self.eat("OR REPLACE");
        let unique = self.at("UNIQUE INDEX") && self.eat("UNIQUE");
        self.eat("UNLOGGED");
        let Object { kind, create: mut tag, .. } = self.object("CREATE")?;
        ensure!(!replace || kind == ObjectKind::View, SYNTAX_ERROR, "OR REPLACE applies only to views");
        if kind == ObjectKind::Index {
            return Ok((Ddl::CreateIndex(Box::new(self.index(unique)?)), tag));
        }
        let if_not_exists = self.eat("IF NOT EXISTS");
        if kind == ObjectKind::Schema {
            let (named_after_owner, name) = (self.eat("AUTHORIZATION"), self.identifier()?);
            let owner = if named_after_owner { Some(Role::Named(name.clone())) } else { self.after("AUTHORIZATION", Self::role)? };
            self.reject("CREATE SCHEMA with", "CREATE, GRANT")?;
            return Ok((Ddl::CreateSchema { name, owner: owner.unwrap_or(Role::Current), if_not_exists }, tag));
        }
        let name = self.name()?;
        self.reject(tag, "PARTITION OF, OF")?;
        let definition = match kind {
            ObjectKind::Sequence => RelationDefinition::Sequence(self.sequence_options()?),
            ObjectKind::Table if self.at("(") && !matches!(self.peek(2), Token::Comma | Token::RParen) => self.table()?,
            _ => {
                if kind == ObjectKind::Table {
                    tag = "CREATE TABLE AS";
                }
                let columns = self.optional_tuple(Self::identifier)?;
                self.storage_parameters()?;
                self.expect("AS")?;
                let query = self.0.parse_query().map_err(syntax_error)?;
                self.reject(tag, "WITH CHECK OPTION, WITH LOCAL CHECK OPTION, WITH CASCADED CHECK OPTION")?;
                let with_data = kind != ObjectKind::View && self.with_data();
                RelationDefinition::Query(QueryDefinition { kind, columns, query, replace, with_data })
            }
        };
        Ok((Ddl::CreateRelation { name, if_not_exists, definition }, tag))
    }

    fn table(&mut self) -> Result<RelationDefinition> {
        let (mut columns, mut constraints) = (Vec::new(), Vec::new());
        if !self.eat("( )") {
            self.tuple(|parser| {
                parser.reject("CREATE TABLE", "LIKE")?;
                if parser.at_any(TABLE_CONSTRAINTS) {
                    constraints.push(parser.table_constraint()?);
                } else {
                    columns.push(parser.column(&mut constraints)?);
                }
                Ok(())
            })?;
        }
        self.storage_parameters()?;
        self.reject("CREATE TABLE with", "INHERITS, PARTITION BY, USING, ON COMMIT")?;
        Ok(RelationDefinition::Table(columns, constraints))
    }

    /// Skips parameters that only tune PostgreSQL's page layout and vacuuming.
    fn storage_parameters(&mut self) -> Result<()> {
        if self.eat("WITH") {
            self.tuple(|parser| {
                let name = parser.name()?.name;
                if name != "fillfactor" && !name.starts_with("autovacuum_") {
                    return Err(Error::unsupported(format!("the storage parameter {name}")));
                }
                parser.after("=", Self::value)
            })?;
        }
        self.reject("", "TABLESPACE, USING INDEX TABLESPACE")
    }

    fn column(&mut self, constraints: &mut Vec<ConstraintDefinition>) -> Result<ColumnDefinition> {
        self.require_unreserved()?;
        let name = self.identifier()?;
        let serial = self.choose(&[
            ("SMALLSERIAL", Type::Int2),
            ("SERIAL2", Type::Int2),
            ("SERIAL", Type::Int4),
            ("SERIAL4", Type::Int4),
            ("BIGSERIAL", Type::Int8),
            ("SERIAL8", Type::Int8),
        ]);
        let (ty, mut sources) = match serial {
            Ok(ty) => ((ty, NO_TYPMOD), vec![ValueSource::Sequence(None, Vec::new())]),
            Err(_) => (self.data_type()?, Vec::new()),
        };
        let (mut nullable, mut not_null) = (false, false);
        while !self.at_end() && !self.at_any(&[",", ")"]) {
            let constraint = self.after("CONSTRAINT", Self::identifier)?;
            match self.eat_any(&["NOT NULL", "NULL", "DEFAULT", "GENERATED ALWAYS AS (", "GENERATED", "COLLATE"]) {
                Some("NOT NULL") => not_null = true,
                Some("NULL") => nullable = true,
                Some("DEFAULT") => {
                    // Stops before NOT NULL, which sqlparser would take for a postfix operator.
                    let expr = self.0.parse_subexpr(PostgreSqlDialect {}.prec_value(Precedence::Is)).map_err(syntax_error)?;
                    sources.push(ValueSource::Default(Box::new(expr)));
                }
                Some("GENERATED ALWAYS AS (") => {
                    sources.push(ValueSource::Generated(Box::new(self.expr()?)));
                    self.expect(") STORED")?;
                }
                Some("GENERATED") => sources.push(ValueSource::Sequence(Some(self.identity()?), self.identity_options()?)),
                Some(_) => self.collation()?,
                None => constraints.push(self.constraint(constraint, Some(&name))?),
            }
        }
        not_null |= matches!(sources[..], [ValueSource::Sequence(..)]);
        ensure!(!(nullable && not_null), SYNTAX_ERROR, "conflicting NULL/NOT NULL declarations for column \"{name}\"");
        ensure!(sources.len() <= 1, SYNTAX_ERROR, "multiple default values specified for column \"{name}\"");
        Ok(ColumnDefinition { name, ty, not_null, source: sources.pop() })
    }

    fn collation(&mut self) -> Result<()> {
        match self.name()?.name.as_str() {
            "C" | "POSIX" | "default" | "ucs_basic" => Ok(()),
            name => Err(Error::unsupported(format!("collation \"{name}\""))),
        }
    }

    fn identity(&mut self) -> Result<Identity> {
        self.choose(&[("ALWAYS", Identity::Always), ("BY DEFAULT", Identity::ByDefault)])
    }

    fn identity_options(&mut self) -> Result<Vec<SequenceOption>> {
        self.expect("AS IDENTITY")?;
        if self.at("(") { self.parenthesized(Self::sequence_options) } else { Ok(Vec::new()) }
    }

    fn sequence_options(&mut self) -> Result<Vec<SequenceOption>> {
        let mut options = Vec::new();
        while !self.at_end() && !self.at_any(&[",", ")"]) {
            self.eat("SET");
            let unknown = self.unexpected();
            let option = match self.identifier()?.as_str() {
                "as" => SequenceOption::Type(self.data_type()?.0),
                "increment" => {
                    self.eat("BY");
                    SequenceOption::Increment(self.integer()?)
                }
                "start" => {
                    self.eat("WITH");
                    SequenceOption::Start(self.integer()?)
                }
                "restart" => SequenceOption::Restart((self.eat("WITH") || self.at_number()).then(|| self.integer()).transpose()?),
                "minvalue" => SequenceOption::Min(Some(self.integer()?)),
                "maxvalue" => SequenceOption::Max(Some(self.integer()?)),
                "cache" => SequenceOption::Cache(self.integer()?),
                "cycle" => SequenceOption::Cycle(true),
                "no" if self.eat("MINVALUE") => SequenceOption::Min(None),
                "no" if self.eat("MAXVALUE") => SequenceOption::Max(None),
                "no" if self.eat("CYCLE") => SequenceOption::Cycle(false),
                "owned" if self.eat("BY") => SequenceOption::OwnedBy(self.unless("NONE", Self::column_name)?),
                "sequence" if self.eat("NAME") => SequenceOption::Name(self.name()?),
                _ => return Err(unknown),
            };
            let is_repeated = options.iter().any(|other| std::mem::discriminant(other) == std::mem::discriminant(&option));
            ensure!(!is_repeated, SYNTAX_ERROR, "conflicting or redundant options");
            options.push(option);
        }
        Ok(options)
    }

    fn table_constraint(&mut self) -> Result<ConstraintDefinition> {
        let name = self.after("CONSTRAINT", Self::identifier)?;
        self.constraint(name, None)
    }

    /// Parses a constraint of `column`, or of the table if there is none.
    fn constraint(&mut self, name: Option<String>, column: Option<&str>) -> Result<ConstraintDefinition> {
        self.reject("", "EXCLUDE, COMPRESSION, UNIQUE NULLS NOT DISTINCT, UNIQUE USING INDEX, PRIMARY KEY USING INDEX")?;
        let columns = |parser: &mut Self| column.map_or_else(|| parser.tuple(Self::identifier), |name| Ok(vec![name.to_owned()]));
        let (columns, mut rule) = match self.eat_any(&["CHECK", "PRIMARY KEY", "UNIQUE NULLS DISTINCT", "UNIQUE", "FOREIGN KEY"]) {
            Some("CHECK") => (Vec::new(), Rule::Check(Box::new(self.parenthesized(Self::expr)?))),
            Some("FOREIGN KEY") | None => (columns(self)?, Rule::References(self.reference()?)),
            Some(phrase) => (columns(self)?, Rule::Unique { primary: phrase == "PRIMARY KEY" }),
        };
        self.reject("a constraint with", "INCLUDE, NO INHERIT")?;
        self.storage_parameters()?;
        let phrases = ["DEFERRABLE", "NOT DEFERRABLE", "INITIALLY DEFERRED", "INITIALLY IMMEDIATE", "NOT VALID"];
        let attributes: Vec<_> = std::iter::from_fn(|| self.eat_any(&phrases)).collect();
        let has = |phrase| attributes.contains(&phrase);
        if has("DEFERRABLE") || has("INITIALLY DEFERRED") {
            ensure!(!has("NOT DEFERRABLE"), SYNTAX_ERROR, "conflicting constraint properties");
            let Rule::References(reference) = &mut rule else {
                return Err(Error::unsupported("DEFERRABLE on a constraint other than a foreign key"));
            };
            (reference.deferrable, reference.initially_deferred) = (true, has("INITIALLY DEFERRED"));
        }
        if has("NOT VALID") && matches!(rule, Rule::Unique { .. }) {
            return Err(Error::unsupported("NOT VALID on a unique constraint"));
        }
        Ok(ConstraintDefinition { name, columns, rule, validate: !has("NOT VALID") })
    }

    fn reference(&mut self) -> Result<Reference> {
        self.expect("REFERENCES")?;
        let (table, columns) = (self.name()?, self.optional_tuple(Self::identifier)?);
        self.reject("", "MATCH PARTIAL")?;
        let match_full = !self.eat("MATCH SIMPLE") && self.eat("MATCH FULL");
        let (mut on_delete, mut on_update) = (ReferentialAction::NoAction, ReferentialAction::NoAction);
        while let Some(event) = self.eat_any(&["ON DELETE", "ON UPDATE"]) {
            let action = if event == "ON DELETE" { &mut on_delete } else { &mut on_update };
            *action = self.choose(&[
                ("NO ACTION", ReferentialAction::NoAction),
                ("RESTRICT", ReferentialAction::Restrict),
                ("CASCADE", ReferentialAction::Cascade),
                ("SET NULL", ReferentialAction::SetNull),
                ("SET DEFAULT", ReferentialAction::SetDefault),
            ])?;
            if self.at("(") {
                return Err(Error::unsupported("a referential action with a column list"));
            }
        }
        Ok(Reference { table, columns, on_delete, on_update, match_full, deferrable: false, initially_deferred: false })
    }

    fn index(&mut self, unique: bool) -> Result<IndexDefinition> {
        self.eat("CONCURRENTLY");
        let if_not_exists = self.eat("IF NOT EXISTS");
        let name = if self.at("ON") { None } else { Some(self.identifier()?) };
        self.expect("ON")?;
        let table = self.table_name()?;
        if let Some(method) = self.after("USING", Self::identifier)?.filter(|method| method != "btree") {
            return Err(Error::unsupported(format!("the index method {method}")));
        }
        let keys = self.tuple(Self::index_key)?;
        self.reject("an index with", "INCLUDE, NULLS NOT DISTINCT")?;
        self.eat("NULLS DISTINCT");
        self.storage_parameters()?;
        Ok(IndexDefinition { name, table, unique, if_not_exists, keys, predicate: self.after("WHERE", Self::expr)? })
    }

    fn index_key(&mut self) -> Result<KeyDefinition> {
        let expr = if self.at("(") { self.parenthesized(Self::expr)? } else { self.expr()? };
        let operator_class = if self.at_any(&[",", ")", "ASC", "DESC", "NULLS"]) { None } else { Some(self.name()?.name) };
        let descending = !self.eat("ASC") && self.eat("DESC");
        let nulls_first = self.choose(&[("NULLS FIRST", true), ("NULLS LAST", false)]).unwrap_or(descending);
        Ok(KeyDefinition { expr, operator_class, descending, nulls_first })
    }

    fn alteration(&mut self, kind: ObjectKind) -> Result<Alteration> {
        match self.eat_any(&["RENAME TO", "SET SCHEMA", "OWNER TO"]) {
            Some("RENAME TO") => return self.identifier().map(Alteration::Rename),
            Some("SET SCHEMA") => return self.identifier().map(Alteration::SetSchema),
            Some(_) => return self.role().map(Alteration::SetOwner),
            None if kind == ObjectKind::Sequence => return self.sequence_options().map(Alteration::Sequence),
            None => {}
        }
        let unsupported =
            "ALTER CONSTRAINT, ATTACH, CLUSTER, DETACH, DISABLE, ENABLE, FORCE, INHERIT, NO, OF, REPLICA IDENTITY, RESET, SET";
        self.reject("ALTER TABLE ...", unsupported)?;
        let unknown = self.unexpected();
        let verb = self.identifier()?;
        self.eat("COLUMN");
        let new_name = |parser: &mut Self| parser.expect("TO").and_then(|()| parser.identifier());
        Ok(match verb.as_str() {
            "add" if self.at_any(TABLE_CONSTRAINTS) => Alteration::AddConstraint(self.table_constraint()?),
            "add" => {
                let mut constraints = Vec::new();
                Alteration::AddColumn { if_not_exists: self.eat("IF NOT EXISTS"), column: self.column(&mut constraints)?, constraints }
            }
            "drop" if self.eat("CONSTRAINT") => {
                Alteration::DropConstraint { if_exists: self.eat("IF EXISTS"), name: self.identifier()?, cascade: self.cascade() }
            }
            "drop" => Alteration::DropColumn { if_exists: self.eat("IF EXISTS"), name: self.identifier()?, cascade: self.cascade() },
            "rename" if self.eat("CONSTRAINT") => Alteration::RenameConstraint(self.identifier()?, new_name(self)?),
            "rename" => Alteration::Column(self.identifier()?, ColumnChange::Rename(new_name(self)?)),
            "validate" if self.eat("CONSTRAINT") => Alteration::ValidateConstraint(self.identifier()?),
            "alter" => Alteration::Column(self.identifier()?, self.column_change()?),
            _ => return Err(unknown),
        })
    }

    fn column_change(&mut self) -> Result<ColumnChange> {
        self.reject("ALTER COLUMN ...", "DROP EXPRESSION, SET STATISTICS, SET STORAGE, SET COMPRESSION, SET (, RESET")?;
        let phrases =
            ["SET NOT NULL", "DROP NOT NULL", "SET DEFAULT", "DROP DEFAULT", "ADD GENERATED", "DROP IDENTITY", "SET DATA TYPE", "TYPE"];
        Ok(match self.eat_any(&phrases) {
            Some("SET NOT NULL") => ColumnChange::NotNull(true),
            Some("DROP NOT NULL") => ColumnChange::NotNull(false),
            Some("SET DEFAULT") => ColumnChange::Default(Some(Box::new(self.expr()?))),
            Some("DROP DEFAULT") => ColumnChange::Default(None),
            Some("ADD GENERATED") => ColumnChange::AddIdentity(self.identity()?, self.identity_options()?),
            Some("DROP IDENTITY") => ColumnChange::DropIdentity { if_exists: self.eat("IF EXISTS") },
            Some(_) => {
                let ty = self.data_type()?;
                self.after("COLLATE", Self::collation)?;
                ColumnChange::Type(ty, self.after("USING", Self::expr)?.map(Box::new))
            }
            None if self.at_any(&["SET", "RESTART"]) => {
                ColumnChange::SetIdentity(self.after("SET GENERATED", Self::identity)?, self.sequence_options()?)
            }
            None => return Err(self.unexpected()),
        })
    }

    fn grant(&mut self, verb: &str) -> Result<Ddl> {
        self.reject(verb, "GRANT OPTION FOR, CONNECT, EXECUTE, TEMP, TEMPORARY")?;
        let privileges = if self.eat_any(&["ALL PRIVILEGES", "ALL"]).is_some() { None } else { Some(self.list(Self::privilege)?) };
        if self.at("(") {
            return Err(Error::unsupported("a column privilege"));
        }
        self.expect("ON")?;
        self.reject(&format!("{verb} ON"), "DATABASE, FUNCTION, ALL FUNCTIONS, PROCEDURE, TABLESPACE, FOREIGN")?;
        let all_in_schema = self.at("ALL");
        let kinds = [
            ("ALL TABLES IN SCHEMA", ObjectKind::Table),
            ("ALL SEQUENCES IN SCHEMA", ObjectKind::Sequence),
            ("TABLE", ObjectKind::Table),
            ("SEQUENCE", ObjectKind::Sequence),
            ("SCHEMA", ObjectKind::Schema),
        ];
        let kind = self.choose(&kinds).unwrap_or(ObjectKind::Table);
        let names = self.list(Self::name)?;
        let revoke = verb == "REVOKE";
        self.expect(if revoke { "FROM" } else { "TO" })?;
        let roles = self.list(Self::role)?;
        self.reject("", "WITH GRANT OPTION, GRANTED BY")?;
        self.cascade();
        Ok(Ddl::Grant(Grant { revoke, privileges, kind, all_in_schema, names, roles }))
    }

    fn privilege(&mut self) -> Result<Privilege> {
        let privileges = [
            ("SELECT", Privilege::Select),
            ("INSERT", Privilege::Insert),
            ("UPDATE", Privilege::Update),
            ("DELETE", Privilege::Delete),
            ("TRUNCATE", Privilege::Truncate),
            ("REFERENCES", Privilege::References),
            ("TRIGGER", Privilege::Trigger),
            ("USAGE", Privilege::Usage),
            ("CREATE", Privilege::Create),
        ];
        self.choose(&privileges).map_err(|error| {
            if self.identifier().is_ok() && self.at_any(&["TO", "FROM"]) { Error::unsupported("role membership") } else { error }
        })
    }

    fn comment(&mut self) -> Result<Ddl> {
        self.expect("ON")?;
        let (kind, name, column) = match self.after("COLUMN", Self::column_name)? {
            Some((table, column)) => (ObjectKind::Table, table, Some(column)),
            None => (self.object("COMMENT ON")?.kind, self.name()?, None),
        };
        self.expect("IS")?;
        Ok(Ddl::Comment { kind, name, column, text: self.unless("NULL", Self::string)?.filter(|text| !text.is_empty()) })
    }
}
