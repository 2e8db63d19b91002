//! Syntax trees. Types and fields have the names of PostgreSQL's `parsenodes.h`, which documents
//! them. Identifiers are case-folded and truncated, and an omitted string is empty.

#![expect(missing_docs, reason = "PostgreSQL documents its nodes")]

use std::ops::Deref;

use sql_types::{Error, Result};

use crate::decode::{choices, nodes};

/// A byte offset in the statement's text, or a negative number if unknown. It takes no part in
/// comparing trees.
#[derive(Clone, Copy, Debug, Default, serde::Deserialize)]
pub struct Location(pub i32);

impl PartialEq for Location {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Location {
    pub const UNKNOWN: Self = Self(-1);

    /// Gives an error this position, unless it has one. [`crate::locate`] must be applied before a
    /// client sees it.
    pub fn attach_to(self, mut error: Error) -> Error {
        error.position = error
            .position
            .or(usize::try_from(self.0).ok().map(|offset| offset + 1));
        error
    }
}

/// A constant in an expression.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    #[default]
    Null,
    Boolean(bool),
    Integer(i32),
    /// Any other number, as written.
    Number(String),
    String(String),
    Bits(String),
}

/// A list of identifiers, or the parts of a qualified name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Names(pub Vec<String>);

impl Deref for Names {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.0
    }
}

impl Names {
    /// Fails if a node is not a string.
    pub fn of(nodes: &[Node]) -> Option<Self> {
        nodes
            .iter()
            .map(|node| {
                if let Node::String(name) = node {
                    Some(name.clone())
                } else {
                    None
                }
            })
            .collect::<Option<_>>()
            .map(Self)
    }

    /// The schema, if there is one, and the object's name.
    pub fn split(&self) -> Result<(Option<&str>, &str)> {
        match &self[..] {
            [name] => Ok((None, name)),
            [schema, name] => Ok((Some(schema), name)),
            [_, _, _] => Err(Error::unsupported("a name qualified with a database")),
            _ => Err(Error::syntax(format!(
                "improper qualified name (too many dotted names): {}",
                self.join(".")
            ))),
        }
    }

    /// The last part.
    pub fn name(&self) -> &str {
        self.last().map_or("", String::as_str)
    }
}

impl RangeVar {
    pub fn schema(&self) -> Option<&str> {
        Some(self.schemaname.as_str()).filter(|schema| !schema.is_empty())
    }
}

impl Node {
    /// `None` for an omitted child.
    pub fn given(&self) -> Option<&Self> {
        (!matches!(self, Self::None)).then_some(self)
    }

    /// The items of a list, or else the node alone.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::None => &[],
            Self::List(items) => items,
            other => std::slice::from_ref(other),
        }
    }

    /// The position that errors about an expression report.
    pub fn location(&self) -> Location {
        macro_rules! located {
            ($($kind:ident)*) => {
                match self {
                    Self::Const(_, location) => *location,
                    $(Self::$kind(node) => node.location,)*
                    _ => Location::UNKNOWN,
                }
            };
        }
        located!(
            ColumnRef ParamRef AExpr BoolExpr FuncCall TypeCast SubLink NullTest BooleanTest
            CaseExpr CoalesceExpr MinMaxExpr RowExpr AArrayExpr SqlValueFunction CollateClause
            SetToDefault NamedArgExpr RangeVar GroupingFunc
        )
    }

    /// The error for a node that cannot be used where it stands.
    pub fn unsupported(&self) -> Error {
        let kind = if let Self::Other(kind) = self {
            kind.as_str()
        } else {
            ""
        };
        Error::unsupported(match kind {
            "CurrentOfExpr" => "WHERE CURRENT OF",

            "RangeTableFunc" | "XmlExpr" | "XmlSerialize" => "XML",
            _ if kind.starts_with("Json") => "SQL/JSON syntax",
            "" => "this syntax in this position",
            _ => kind,
        })
    }
}

/// A part of a tree.
pub trait Walk {
    /// Visits each [`Node`] in it.
    fn walk(&self, _visit: &mut dyn FnMut(&Node)) {}
}

impl Walk for bool {}
impl Walk for i32 {}
impl Walk for i64 {}
impl Walk for u32 {}
impl Walk for usize {}
impl Walk for String {}
impl Walk for Location {}
impl Walk for Names {}

impl<T: Walk> Walk for Box<T> {
    fn walk(&self, visit: &mut dyn FnMut(&Node)) {
        T::walk(self, visit);
    }
}

impl<T: Walk> Walk for Option<T> {
    fn walk(&self, visit: &mut dyn FnMut(&Node)) {
        self.iter().for_each(|item| item.walk(visit));
    }
}

impl<T: Walk> Walk for Vec<T> {
    fn walk(&self, visit: &mut dyn FnMut(&Node)) {
        self.iter().for_each(|item| item.walk(visit));
    }
}

choices! {
    AExprKind {
        Op: "AEXPR_OP",
        Any: "AEXPR_OP_ANY",
        All: "AEXPR_OP_ALL",
        Distinct: "AEXPR_DISTINCT",
        NotDistinct: "AEXPR_NOT_DISTINCT",
        NullIf: "AEXPR_NULLIF",
        In: "AEXPR_IN",
        Like: "AEXPR_LIKE",
        ILike: "AEXPR_ILIKE",
        Similar: "AEXPR_SIMILAR",
        Between: "AEXPR_BETWEEN",
        NotBetween: "AEXPR_NOT_BETWEEN",
        BetweenSymmetric: "AEXPR_BETWEEN_SYM",
        NotBetweenSymmetric: "AEXPR_NOT_BETWEEN_SYM",
    }
    BoolExprType { And: "AND_EXPR", Or: "OR_EXPR", Not: "NOT_EXPR" }
    BoolTestType {
        True: "IS_TRUE",
        NotTrue: "IS_NOT_TRUE",
        False: "IS_FALSE",
        NotFalse: "IS_NOT_FALSE",
        Unknown: "IS_UNKNOWN",
        NotUnknown: "IS_NOT_UNKNOWN",
    }
    CoercionForm {
        Call: "COERCE_EXPLICIT_CALL",
        Cast: "COERCE_EXPLICIT_CAST",
        Implicit: "COERCE_IMPLICIT_CAST",
        Syntax: "COERCE_SQL_SYNTAX",
    }
    CteMaterialize {
        Default: "CTEMaterializeDefault",
        Always: "CTEMaterializeAlways",
        Never: "CTEMaterializeNever",
    }
    DropBehavior { Restrict: "DROP_RESTRICT", Cascade: "DROP_CASCADE" }
    GroupingSetKind {
        Empty: "GROUPING_SET_EMPTY",
        Rollup: "GROUPING_SET_ROLLUP",
        Cube: "GROUPING_SET_CUBE",
        Sets: "GROUPING_SET_SETS",
    }
    JoinType { Inner: "JOIN_INNER", Left: "JOIN_LEFT", Right: "JOIN_RIGHT", Full: "JOIN_FULL" }
    LimitOption {
        None: "LIMIT_OPTION_DEFAULT",
        Count: "LIMIT_OPTION_COUNT",
        WithTies: "LIMIT_OPTION_WITH_TIES",
    }
    LockStrength {
        KeyShare: "LCS_FORKEYSHARE",
        Share: "LCS_FORSHARE",
        NoKeyUpdate: "LCS_FORNOKEYUPDATE",
        Update: "LCS_FORUPDATE",
    }
    LockWaitPolicy { Block: "LockWaitBlock", Skip: "LockWaitSkip", Error: "LockWaitError" }
    MinMaxOp { Greatest: "IS_GREATEST", Least: "IS_LEAST" }
    NullTestType { Null: "IS_NULL", NotNull: "IS_NOT_NULL" }
    OnConflictAction { Nothing: "ONCONFLICT_NOTHING", Update: "ONCONFLICT_UPDATE" }
    Overriding {
        None: "OVERRIDING_NOT_SET",
        UserValue: "OVERRIDING_USER_VALUE",
        SystemValue: "OVERRIDING_SYSTEM_VALUE",
    }
    SetOperation {
        None: "SETOP_NONE",
        Union: "SETOP_UNION",
        Intersect: "SETOP_INTERSECT",
        Except: "SETOP_EXCEPT",
    }
    SortByDir {
        Default: "SORTBY_DEFAULT",
        Ascending: "SORTBY_ASC",
        Descending: "SORTBY_DESC",
        Using: "SORTBY_USING",
    }
    SortByNulls {
        Default: "SORTBY_NULLS_DEFAULT",
        First: "SORTBY_NULLS_FIRST",
        Last: "SORTBY_NULLS_LAST",
    }
    SubLinkType {
        Expr: "EXPR_SUBLINK",
        Exists: "EXISTS_SUBLINK",
        Any: "ANY_SUBLINK",
        All: "ALL_SUBLINK",
        Array: "ARRAY_SUBLINK",
    }
}

/// The bits of `WindowDef::frame_options`.
pub mod frame {
    pub const DECLARED: i32 = 0x1;
    pub const ROWS: i32 = 0x4;
    pub const GROUPS: i32 = 0x8;
    pub const BETWEEN: i32 = 0x10;
    /// Each of these describes the start. The next higher bit describes the end in the same way.
    pub const UNBOUNDED_PRECEDING: i32 = 0x20;
    pub const UNBOUNDED_FOLLOWING: i32 = 0x80;
    pub const CURRENT_ROW: i32 = 0x200;
    pub const OFFSET_PRECEDING: i32 = 0x800;
    pub const EXCLUDE_CURRENT_ROW: i32 = 0x8000;
    pub const EXCLUDE_GROUP: i32 = 0x10000;
    pub const EXCLUDE_TIES: i32 = 0x20000;
}

// `Store` is not a node of the library. It is the value of `target` after an assignment to one of
// its fields or elements. Where the library has an enum with many values, of which few are
// implemented, the field is a string such as `OBJECT_TABLE`.
nodes! {
    ParseResult { stmts: Vec<RawStmt> }
    RawStmt { stmt: Node, stmt_location: usize, stmt_len: usize }

    Alias { aliasname: String, colnames: Names }
    CaseWhen { expr: Node, result: Node }
    CommonTableExpr {
        ctename: String,
        aliascolnames: Names,
        ctematerialized: CteMaterialize,
        ctequery: Node,
        search_clause: Option<CteSearchClause>,
        cycle_clause: Option<CteCycleClause>,
        location: Location,
    }
    CteSearchClause {
        search_col_list: Names, search_breadth_first: bool, search_seq_column: String
    }
    CteCycleClause {
        cycle_col_list: Names,
        cycle_mark_column: String,
        cycle_mark_value: Node,
        cycle_mark_default: Node,
        cycle_path_column: String,
    }
    InferClause { index_elems: Vec<IndexElem>, where_clause: Node, conname: String }
    IntoClause {
        rel: RangeVar,
        col_names: Names,
        access_method: String,
        options: Vec<DefElem>,
        on_commit: String,
        table_space_name: String,
        skip_data: bool,
    }
    LockingClause {
        locked_rels: Vec<RangeVar>,
        strength: LockStrength,
        wait_policy: LockWaitPolicy
    }
    OnConflictClause {
        action: OnConflictAction,
        infer: Option<InferClause>,
        target_list: Vec<ResTarget>,
        where_clause: Node
    }
    ResTarget { name: String, indirection: Vec<Node>, val: Node, location: Location }
    ReturningClause { exprs: Vec<ResTarget> }
    SortBy { node: Node, sortby_dir: SortByDir, sortby_nulls: SortByNulls, use_op: Names }
    WindowDef {
        name: String,
        refname: String,
        partition_clause: Vec<Node>,
        order_clause: Vec<SortBy>,
        frame_options: i32,
        start_offset: Node,
        end_offset: Node, location: Location,
    }
    WithClause { ctes: Vec<CommonTableExpr>, recursive: bool }

    AccessPriv { priv_name: String, cols: Names }
    AlterTableCmd {
        subtype: String,
        name: String,
        num: i32,
        newowner: RoleSpec,
        def: Node,
        behavior: DropBehavior,
        missing_ok: bool,
    }
        MergeWhenClause {
        match_kind: String,
        command_type: String,
        r#override: Overriding,
        condition: Node,
        target_list: Vec<ResTarget>,
        values: Vec<Node>,
    }
    PartitionBoundSpec {
        strategy: String,
        is_default: bool,
        modulus: i32,
        remainder: i32,
        listdatums: Vec<Node>,
        lowerdatums: Vec<Node>,
        upperdatums: Vec<Node>,
    }
    PartitionSpec { strategy: String, part_params: Vec<PartitionElem> }
    PartitionElem { name: String, expr: Node, collation: Names, opclass: Names }
    TriggerTransition { name: String, is_new: bool, is_table: bool }
    VacuumRelation { relation: RangeVar, va_cols: Names }
    ;
    ColumnRef { fields: Vec<Node>, location: Location }
    AExpr { kind: AExprKind, name: Names, lexpr: Node, rexpr: Node, location: Location }
    ParamRef { number: i32, location: Location }
    TypeCast { arg: Node, type_name: TypeName, location: Location }
    BoolExpr { boolop: BoolExprType, args: Vec<Node>, location: Location }
    FuncCall {
        funcname: Names,
        args: Vec<Node>,
        agg_order: Vec<SortBy>,
        agg_filter: Node,
        over: Option<Box<WindowDef>>,
        agg_star: bool,
        agg_distinct: bool,
        agg_within_group: bool,
        func_variadic: bool,
        funcformat: CoercionForm,
        location: Location,
    }
    AArrayExpr { elements: Vec<Node>, location: Location }
    AIndices { is_slice: bool, lidx: Node, uidx: Node }
    AIndirection { arg: Node, indirection: Vec<Node> }
    BooleanTest { arg: Node, booltesttype: BoolTestType, location: Location }
    CaseExpr { arg: Node, args: Vec<CaseWhen>, defresult: Node, location: Location }
    CoalesceExpr { args: Vec<Node>, location: Location }
    CollateClause { arg: Node, collname: Names, location: Location }
    GroupingFunc { args: Vec<Node>, location: Location }
    GroupingSet { kind: GroupingSetKind, content: Vec<Node> }
    MinMaxExpr { op: MinMaxOp, args: Vec<Node>, location: Location }
    MultiAssignRef { source: Node, colno: usize, ncolumns: usize }
    NamedArgExpr { arg: Node, name: String, argnumber: i32, location: Location }
    NullTest { arg: Node, nulltesttype: NullTestType, location: Location }
    RowExpr { args: Vec<Node>, row_format: CoercionForm, location: Location }
    SetToDefault { location: Location }
    SqlValueFunction { op: String, typmod: i32, location: Location }
    SubLink {
        sub_link_type: SubLinkType,
        testexpr: Node,
        oper_name: Names,
        subselect: SelectStmt,
        location: Location,
    }
    TypeName {
        names: Names,
        typmods: Vec<Node>,
        array_bounds: Vec<Node>,
        setof: bool,
        pct_type: bool,
        location: Location
    }
    Store { target: Node, indirection: Vec<Node>, value: Node }

    RangeVar {
        schemaname: String,
        relname: String,
        inh: bool,
        relpersistence: String,
        alias: Option<Alias>,
        location: Location
    }
    JoinExpr {
        jointype: JoinType,
        is_natural: bool,
        larg: Node,
        rarg: Node,
        using_clause: Names,
        join_using_alias: Option<Alias>,
        quals: Node,
        alias: Option<Alias>,
    }
    RangeFunction {
        lateral: bool,
        ordinality: bool,
        is_rowsfrom: bool,
        functions: Vec<Node>,
        alias: Option<Alias>,
        coldeflist: Vec<Node>,
    }
    RangeTableSample {
        relation: Node, method: Names, args: Vec<Node>, repeatable: Node, location: Location
    }
    RangeSubselect { lateral: bool, subquery: SelectStmt, alias: Option<Alias> }

    SelectStmt {
        distinct_clause: Vec<Node>,
        into_clause: Option<Box<IntoClause>>,
        target_list: Vec<ResTarget>,
        from_clause: Vec<Node>,
        where_clause: Node,
        group_clause: Vec<Node>,
        group_distinct: bool,
        having_clause: Node,
        window_clause: Vec<WindowDef>,
        values_lists: Vec<Node>,
        sort_clause: Vec<SortBy>,
        limit_offset: Node,
        limit_count: Node,
        limit_option: LimitOption,
        locking_clause: Vec<LockingClause>,
        with_clause: Option<WithClause>,
        op: SetOperation,
        all: bool,
        larg: Option<Box<SelectStmt>>,
        rarg: Option<Box<SelectStmt>>,
    }
    InsertStmt {
        relation: RangeVar,
        cols: Vec<ResTarget>,
        select_stmt: Option<SelectStmt>,
        on_conflict_clause: Option<OnConflictClause>,
        returning_clause: ReturningClause, with_clause: Option<WithClause>, r#override: Overriding,
    }
    UpdateStmt {
        relation: RangeVar,
        target_list: Vec<ResTarget>,
        where_clause: Node,
        from_clause: Vec<Node>,
        returning_clause: ReturningClause,
        with_clause: Option<WithClause>,
    }
    DeleteStmt {
        relation: RangeVar,
        using_clause: Vec<Node>,
        where_clause: Node,
        returning_clause: ReturningClause,
        with_clause: Option<WithClause>,
    }

    MergeStmt {
        relation: RangeVar,
        source_relation: Node,
        join_condition: Node,
        merge_when_clauses: Vec<MergeWhenClause>,
        with_clause: Option<WithClause>,
    }

    CallStmt { funccall: FuncCall }
    DoStmt { args: Vec<DefElem> }
    ListenStmt { conditionname: String }
    NotifyStmt { conditionname: String, payload: String }
    UnlistenStmt { conditionname: String }
    ClosePortalStmt { portalname: String }
    ConstraintsSetStmt { constraints: Vec<RangeVar>, deferred: bool }
    CopyStmt {
        relation: Option<RangeVar>,
        query: Node,
        attlist: Names,
        is_from: bool,
        is_program: bool,
        filename: String,
        options: Vec<DefElem>,
        where_clause: Node,
    }
    DeallocateStmt { name: String, isall: bool }
    DeclareCursorStmt { portalname: String, options: i32, query: Node }
    DefElem { defnamespace: String, defname: String, arg: Node, location: Location }
    DiscardStmt { target: String }
    ExecuteStmt { name: String, params: Vec<Node> }
    ExplainStmt { query: Node, options: Vec<DefElem> }
    FetchStmt { direction: String, how_many: i64, portalname: String, ismove: bool }
    LockStmt { relations: Vec<RangeVar>, mode: i32, nowait: bool }
    PrepareStmt { name: String, argtypes: Vec<TypeName>, query: Node }
    TransactionStmt {
        kind: String,
        options: Vec<DefElem>,
        savepoint_name: String,
        gid: String,
        chain: bool
    }
    VacuumStmt { options: Vec<DefElem>, rels: Vec<VacuumRelation>, is_vacuumcmd: bool }
    VariableSetStmt { kind: String, name: String, args: Vec<Node>, is_local: bool }
    VariableShowStmt { name: String }

    AlterDomainStmt {
        subtype: String,
        type_name: Names,
        name: String,
        def: Node,
        behavior: DropBehavior,
        missing_ok: bool,
    }
    AlterEnumStmt {
        type_name: Names,
        old_val: Option<String>,
        new_val: String,
        new_val_neighbor: Option<String>,
        new_val_is_after: bool,
        skip_if_new_val_exists: bool,
    }
    AlterFunctionStmt { objtype: String, func: ObjectWithArgs, actions: Vec<DefElem> }
    AlterPolicyStmt {
        policy_name: String,
        table: RangeVar,
        roles: Vec<RoleSpec>,
        qual: Node,
        with_check: Node
    }
    AlterRoleStmt { role: RoleSpec, options: Vec<DefElem>, action: i32 }
    AtAlterConstraint {
        conname: String,
        alter_deferrability: bool,
        is_enforced: bool,
        deferrable: bool,
        initdeferred: bool,
    }
    CompositeTypeStmt { typevar: RangeVar, coldeflist: Vec<ColumnDef> }
    AlterTsConfigurationStmt {
        kind: String,
        cfgname: Names,
        tokentype: Names,
        dicts: Vec<Node>,
        r#override: bool,
        replace: bool,
        missing_ok: bool,
    }
    AlterTsDictionaryStmt { dictname: Names, options: Vec<DefElem> }
    CreateCastStmt {
        sourcetype: TypeName,
        targettype: TypeName,
        func: Option<ObjectWithArgs>,
        context: String,
        inout: bool,
    }
    CreateDomainStmt {
        domainname: Names,
        type_name: TypeName,
        coll_clause: Option<CollateClause>,
        constraints: Vec<Constraint>
    }
    CreateEnumStmt { type_name: Names, vals: Names }
    CreateExtensionStmt { extname: String, if_not_exists: bool, options: Vec<DefElem> }
    CreateFunctionStmt {
        is_procedure: bool,
        replace: bool,
        funcname: Names,
        parameters: Vec<FunctionParameter>,
        return_type: Option<TypeName>,
        options: Vec<DefElem>, sql_body: Node,
    }
    CreatePolicyStmt {
        policy_name: String,
        table: RangeVar,
        cmd_name: String,
        permissive: bool,
        roles: Vec<RoleSpec>,
        qual: Node,
        with_check: Node,
    }
    CreateRangeStmt { type_name: Names, params: Vec<DefElem> }
    CreateRoleStmt { stmt_type: String, role: String, options: Vec<DefElem> }
    CreateTrigStmt {
        replace: bool,
        isconstraint: bool,
        trigname: String,
        relation: RangeVar,
        funcname: Names,
        args: Names,
        row: bool,
        timing: i32,
        events: i32,
        columns: Names,
        when_clause: Node,
        transition_rels: Vec<TriggerTransition>,
        deferrable: bool,
        initdeferred: bool,
    }
    DefineStmt {
        kind: String,
        oldstyle: bool,
        defnames: Names,
        args: Vec<Node>,
        definition: Vec<DefElem>,
        if_not_exists: bool,
        replace: bool
    }
    DropRoleStmt { roles: Vec<RoleSpec>, missing_ok: bool }
    FunctionParameter { name: String, arg_type: TypeName, mode: String, defexpr: Node }
    GrantRoleStmt {
        granted_roles: Vec<AccessPriv>,
        grantee_roles: Vec<RoleSpec>,
        is_grant: bool,
        opt: Vec<DefElem>,
        grantor: Option<RoleSpec>,
        behavior: DropBehavior,
    }
    AlterRoleSetStmt { role: Option<RoleSpec>, database: String, setstmt: VariableSetStmt }
    AlterDatabaseSetStmt { dbname: String, setstmt: VariableSetStmt }
    AlterDatabaseStmt { dbname: String, options: Vec<DefElem> }
    AlterExtensionStmt { extname: String, options: Vec<DefElem> }
    DropOwnedStmt { roles: Vec<RoleSpec>, behavior: DropBehavior }
    ReassignOwnedStmt { roles: Vec<RoleSpec>, newrole: RoleSpec }
    ObjectWithArgs {
        objname: Names,
        objargs: Vec<Node>,
        objfuncargs: Vec<FunctionParameter>,
        args_unspecified: bool
    }
    PartitionCmd { name: RangeVar, bound: Option<PartitionBoundSpec>, concurrent: bool }
    ReindexStmt { kind: String, relation: Option<RangeVar>, name: String, params: Vec<DefElem> }
    RoleSpec { roletype: String, rolename: String }
    AlterObjectSchemaStmt {
        object_type: String,
        relation: Option<RangeVar>,
        object: Node,
        newschema: String,
        missing_ok: bool
    }
    AlterOwnerStmt {
        object_type: String,
        relation: Option<RangeVar>,
        object: Node,
        newowner: RoleSpec
    }
    AlterSeqStmt { sequence: RangeVar, options: Vec<DefElem>, missing_ok: bool }
    AlterTableStmt {
        relation: RangeVar,
        cmds: Vec<AlterTableCmd>,
        objtype: String,
        missing_ok: bool
    }
    ColumnDef {
        colname: String,
        type_name: TypeName,
        raw_default: Node,
        coll_clause: Option<CollateClause>,
        constraints: Vec<Constraint>,
    }
    CommentStmt { objtype: String, object: Node, comment: String }
    Constraint {
        contype: String,
        conname: String,
        deferrable: bool,
        initdeferred: bool,
        is_enforced: bool,
        skip_validation: bool,
        is_no_inherit: bool,
        raw_expr: Node,
        generated_when: String,
        generated_kind: String,
        keys: Names,
        options: Vec<DefElem>,
        indexspace: String,
        access_method: String,
        pktable: RangeVar,
        fk_attrs: Names,
        pk_attrs: Names,
        fk_matchtype: String,
        fk_upd_action: String,
        fk_del_action: String,
        fk_del_set_cols: Names,
        including: Names,
        exclusions: Vec<Node>,
        where_clause: Node,
        nulls_not_distinct: bool, indexname: String, location: Location,
    }
    CreatedbStmt { dbname: String, options: Vec<DefElem> }
    CreateSchemaStmt {
        schemaname: String,
        authrole: Option<RoleSpec>,
        schema_elts: Vec<Node>,
        if_not_exists: bool,
    }
    CreateSeqStmt { sequence: RangeVar, options: Vec<DefElem>, if_not_exists: bool }
    CreateStmt {
        relation: RangeVar,
        table_elts: Vec<Node>,
        options: Vec<DefElem>,
        oncommit: String,
        tablespacename: String,
        access_method: String,
        if_not_exists: bool,
        inh_relations: Vec<RangeVar>,
        partbound: Option<PartitionBoundSpec>,
        partspec: Option<PartitionSpec>,
    }
    CreateTableAsStmt { query: Node, into: IntoClause, objtype: String, if_not_exists: bool }
    DropdbStmt { dbname: String, missing_ok: bool, options: Vec<DefElem> }
    DropStmt {
        objects: Vec<Node>,
        remove_type: String,
        behavior: DropBehavior,
        missing_ok: bool,
        concurrent: bool
    }
    AlterDefaultPrivilegesStmt { options: Vec<DefElem>, action: GrantStmt }
    GrantStmt {
        is_grant: bool,
        targtype: String,
        objtype: String,
        objects: Vec<Node>,
        privileges: Vec<AccessPriv>,
        grantees: Vec<RoleSpec>,
        grant_option: bool,
        grantor: Option<RoleSpec>,
        behavior: DropBehavior,
    }
    IndexElem {
        name: String,
        expr: Node,
        collation: Names,
        opclass: Names,
        opclassopts: Vec<DefElem>,
        ordering: SortByDir,
        nulls_ordering: SortByNulls,
    }
    IndexStmt {
        idxname: String,
        relation: RangeVar,
        access_method: String,
        table_space: String,
        index_params: Vec<IndexElem>,
        options: Vec<DefElem>,
        where_clause: Node,
        unique: bool,
        concurrent: bool,
        if_not_exists: bool,
        index_including_params: Vec<IndexElem>,
        nulls_not_distinct: bool,
    }
    RefreshMatViewStmt { concurrent: bool, skip_data: bool, relation: RangeVar }
    RenameStmt {
        rename_type: String,
        relation_type: String,
        relation: Option<RangeVar>,
        object: Node,
        subname: String,
        newname: String,
        behavior: DropBehavior, missing_ok: bool,
    }
    TableLikeClause { relation: RangeVar, options: u32 }
    TruncateStmt { relations: Vec<RangeVar>, restart_seqs: bool, behavior: DropBehavior }
    ViewStmt {
        view: RangeVar,
        aliases: Names,
        query: SelectStmt,
        replace: bool,
        options: Vec<DefElem>,
        with_check_option: String
    }
}
