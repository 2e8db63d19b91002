//! Executable plans of queries and DML statements.

use std::sync::Arc;
use std::time::Instant;

use futures::TryStreamExt;
use sql_planner::effects::{Program, RowCheck};
use sql_planner::side_effects::SideEffects;
use sql_planner::{Access, BoundStatement, Subquery, binder};
use sql_syntax::ast::{self, Node};
use sql_types::{Error, Function, Result, Type, TypeArena};

use super::dml::{Handoff, Insert, Merge, Modify, Queueable, copied_columns, must_interleave};
use super::outcome::{Outcome, Tag};
use crate::catalog::Catalog;
use crate::evaluation::explain::{Estimate, PlanNode, Stage};
use crate::evaluation::query::QueryPlan;
use crate::evaluation::query::access::AccessPath;
use crate::evaluation::query::on_demand::OnDemand;
use crate::evaluation::{Context, Rows, Scope};
use crate::foundation::backoff::Backoff;
use crate::foundation::layout::{self, record};
use crate::foundation::settings::ScanMethods;
use crate::foundation::short::is_plain;
use crate::foundation::{Field, Row, RowStream};
use crate::syntax::{ExplainOptions, Name, Planned, column_reference};

/// Beyond this, the types that a session keeps count toward the memory limit of its statements.
const UNCOUNTED_TYPE_BYTES: usize = 64 << 10;

/// A bound statement with its access paths.
pub(crate) struct Plan {
    pub(crate) parameters: Vec<Type>,
    /// `None` for DML without `RETURNING`.
    pub(crate) columns: Option<Arc<[Field]>>,
    pub(crate) accesses: Vec<Access>,
    /// Whether the plan is as good with parameters as it would be with literals.
    pub(crate) is_generic: bool,
    /// Whether it takes a short time for each row.
    pub(crate) is_short: bool,
    /// Whether it reads one table and depends on no other definition.
    pub(crate) is_self_contained: bool,
    /// Whether it depends on no definition at all, like `SELECT 1`.
    pub(crate) is_constant: bool,
    /// Set if it can [make assumptions](super::assuming).
    pub(super) assuming: Option<Backoff>,
    pub(super) queueable: Option<Queueable>,
    /// For `CALL`, the procedure and the positions of its output arguments. Running the plan only
    /// computes its input.
    pub(crate) call: Option<(Function, Vec<usize>)>,
    /// Those of all its parts.
    effects: SideEffects,
    operation: Operation,
    /// Data-modifying `WITH` queries, each with the subquery through which its result is read.
    ctes: Vec<(Arc<Operation>, Option<Arc<Subquery>>)>,
    /// See [`must_interleave`].
    is_interleaved: bool,
    /// Keeps the types that are not its catalog's. The plan [is valid](Self::is_valid) only with
    /// that catalog, which keeps the others.
    pub(crate) types: TypeArena,
    generation: u64,
    scan_methods: ScanMethods,
    search_path: Arc<[String]>,
    /// Whose policies were applied, and whether they may be.
    security: (Arc<str>, bool),
    /// That of the [newer catalog](Scope::newer_catalog) whose privileges it was bound with.
    privileges_generation: Option<u64>,
}

/// How much of a query's result its consumer reads. A statement that changes rows always runs to
/// its end.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Demand {
    All,
    First(usize),
    /// The consumer decides after each row.
    Gradual,
}

enum Operation {
    Query {
        plan: QueryPlan,
        is_volatile: bool,
    },
    Insert(Box<Insert>),
    Modify(Box<Modify>),
    Merge(Box<Merge>),
    /// An `UPDATE` or `DELETE` of a table, followed by the same for each of its descendants.
    Inherited(Vec<Modify>),
}

impl Plan {
    pub(crate) fn new(
        scope: Scope,
        statement: &Planned,
        declared: &[Option<Type>],
    ) -> Result<Self> {
        // Only new plans can make the session's types grow without end, as in a routine's loop.
        if scope.types.bytes() > UNCOUNTED_TYPE_BYTES {
            scope.memory.check(scope.types.bytes())?;
        }
        let types = TypeArena::from_iter(declared.iter().flatten().copied());
        let context = Context::for_plan(scope, types.clone());
        let context = &*context;
        let catalog = &context.planning_catalog();
        let Program {
            bound,
            checks,
            merge,
            call,
            heirs,
        } = match statement {
            Planned::Tree(tree) => binder::bind(tree, context, declared)?,
            Planned::Table(name, columns) => {
                binder::bind(&copied_rows(context, name, columns)?, context, declared)?
            }
        };
        let mut inferred = bound
            .parameters
            .iter()
            .enumerate()
            .filter(|(position, _)| declared.get(*position).copied().flatten().is_none());
        let has_plain_input = bound.modifying_ctes.is_empty()
            && inferred.all(|(_, ty)| is_plain(*ty) || *ty == Type::Numeric);
        let statements = bound
            .modifying_ctes
            .iter()
            .map(|cte| &cte.statement)
            .chain([&bound.statement]);
        let effects = statements
            .map(BoundStatement::side_effects)
            .chain(checks.iter().map(|checks| SideEffects::of_checks(checks)))
            .chain(merge.iter().map(|merge| merge.side_effects()))
            .collect();
        let merge_target = merge.as_ref().map(|merge| merge.table.oid);
        let is_interleaved = must_interleave(
            catalog,
            &bound.modifying_ctes,
            &bound.statement,
            merge_target,
            effects,
        )?;
        let mut checks = checks.into_iter();
        let ctes = bound.modifying_ctes.into_iter().map(|cte| {
            let operation = Operation::new(
                catalog,
                cte.statement,
                checks.next().unwrap_or_default(),
                is_interleaved,
            )?;
            Ok((Arc::new(operation), cte.result))
        });
        let ctes = ctes.collect::<Result<Vec<_>>>()?;
        let checks = checks.next().unwrap_or_default();
        let operation = match (bound.statement, merge) {
            (BoundStatement::Query(query), Some(merge)) => {
                Operation::Merge(Box::new(Merge::new(catalog, &query, merge, checks)?))
            }
            (statement, _) if !heirs.is_empty() => {
                let mut parts = Vec::new();
                for statement in std::iter::once(statement).chain(heirs) {
                    let Operation::Modify(mut part) =
                        Operation::new(catalog, statement, Vec::new(), is_interleaved)?
                    else {
                        return Err(Error::internal("only UPDATE and DELETE reach child tables"));
                    };
                    if let Some(named) = parts.first() {
                        part.inherit_from(named);
                    }
                    parts.push(*part);
                }
                Operation::Inherited(parts)
            }
            (statement, _) => Operation::new(catalog, statement, checks, is_interleaved)?,
        };
        let mut indexes = bound
            .accesses
            .iter()
            .filter_map(|access| catalog.table(access.relation))
            .flat_map(|table| &table.indexes);
        let matches_literals =
            indexes.any(|index| index.predicate.is_some() || index.columns().is_none());
        let is_short = has_plain_input && call.is_none() && operation.is_short();
        let can_assume = matches!(&operation, Operation::Insert(insert) if insert.can_assume());
        let queueable = match &operation {
            Operation::Insert(insert) if is_short && can_assume => insert.queueable(),
            _ => None,
        };
        let is_constant = has_only_plain_constants(statement)
            && bound
                .columns
                .iter()
                .all(|column| column.ty.user_type().is_none())
            && matches!(
                &operation,
                Operation::Query { plan: QueryPlan::Simple(select), .. } if select.is_constant()
            );
        Ok(Self {
            parameters: bound.parameters,
            columns: (!bound.columns.is_empty()
                || (call.is_none() && matches!(operation, Operation::Query { .. })))
            .then(|| bound.columns.into()),
            accesses: bound.accesses,
            is_generic: !matches_literals && !operation.prefers_literals(),
            is_short,
            is_constant,
            assuming: (is_short && can_assume).then(Backoff::default),
            queueable,
            is_self_contained: ctes.is_empty()
                && matches!(
                    &operation,
                    Operation::Query { plan: QueryPlan::Simple(select), .. }
                        if select.is_plain_lookup()
                ),
            effects,
            operation,
            ctes,
            is_interleaved,
            call,
            security: (
                context.settings.identity.role.clone(),
                context.settings.row_security,
            ),
            types,
            generation: catalog.generation,
            privileges_generation: context.scope.newer_catalog().map(|own| own.generation),
            scan_methods: catalog.scan_methods,
            search_path: context.settings.search_path.clone(),
        })
    }

    pub(crate) fn is_valid(&self, scope: &Scope) -> bool {
        let settings = &scope.session.variables().settings.current;
        self.generation == scope.catalog.generation
            && self.privileges_generation == scope.newer_catalog().map(|own| own.generation)
            && self.scan_methods == settings.scan_methods
            && self.search_path == settings.search_path
            && self.security.0 == settings.identity.role
            && self.security.1 == settings.row_security
    }

    /// The only value of a query that needs neither a table nor I/O.
    pub(crate) fn as_expression(&self) -> Option<&sql_planner::Expr> {
        if let (
            Operation::Query {
                plan: QueryPlan::Simple(select),
                ..
            },
            [],
            None,
        ) = (&self.operation, &self.ctes[..], &self.call)
        {
            select.as_expression()
        } else {
            None
        }
    }

    /// Marks the statement if a short plan reads at most one row of the snapshot.
    pub(crate) async fn declare_point_access(&self, context: &Context) -> Result<()> {
        let (path, is_plain) = match &self.operation {
            Operation::Query {
                plan: QueryPlan::Simple(select),
                ..
            } => (
                select.path(),
                select.returns_columns() && self.ctes.is_empty(),
            ),
            Operation::Modify(modify) => (modify.path(), false),
            _ => (None, false),
        };
        let holder = if let Some(path) = path {
            path.point_lookup(context).await?
        } else {
            None
        };
        if holder.is_some() || matches!(self.operation, Operation::Insert(_)) {
            context.transaction().expect_point_access();
        }
        // A split does not wait for the parent's guard, so reading one's own write needs the
        // partition's too.
        if let Some(holder) = holder.filter(|_| is_plain) {
            let relations = self
                .accesses
                .iter()
                .map(|access| access.relation)
                .chain(holder.rules.parent)
                .chain([holder.table().oid]);
            context.transaction().trust_catalog_if_guarded(
                relations.map(|oid| layout::catalog_key(record::TABLE, oid)),
            );
        }
        Ok(())
    }

    /// Call after a successful run. A short insert that has made no request then needs none just
    /// to check the catalog, if the transaction has guarded its tables. PostgreSQL does not notice
    /// other DDL either while a transaction takes no new table lock.
    pub(crate) fn trust_catalog_after_insert(&self, context: &Context) {
        if self.is_short && matches!(self.operation, Operation::Insert(_)) {
            let relations = self.accesses.iter().map(|access| access.relation);
            let descriptors = relations.map(|oid| layout::catalog_key(record::TABLE, oid));
            context.transaction().expect_point_access();
            context.transaction().trust_catalog_if_guarded(descriptors);
        }
    }

    /// Whether it only reads one row by its primary key.
    pub(super) fn can_read_ahead(&self) -> bool {
        self.is_short && self.is_self_contained && self.can_suspend() && !self.effects.any()
    }

    /// The input of `CALL`.
    pub(crate) async fn arguments(&self, context: &Context) -> Result<Row> {
        Ok(self
            .rows(context, Demand::All)
            .await?
            .collect(context)
            .await?
            .pop()
            .unwrap_or_default())
    }

    /// Whether its rows can be computed later, between other statements, with the same result.
    pub(crate) fn can_suspend(&self) -> bool {
        self.ctes.is_empty()
            && self.call.is_none()
            && matches!(
                self.operation,
                Operation::Query {
                    is_volatile: false,
                    ..
                }
            )
    }

    /// Whether it is a query with side effects, which can wait until the rows that have them are
    /// read.
    pub(crate) fn can_defer_effects(&self) -> bool {
        self.effects.any()
            && self.ctes.is_empty()
            && self.call.is_none()
            && matches!(self.operation, Operation::Query { .. })
    }

    /// Whether it is known to return at most one row.
    pub(crate) fn returns_single_row(&self) -> bool {
        matches!(
            &self.operation,
            Operation::Query { plan: QueryPlan::Simple(select), .. } if select.returns_single_row()
        )
    }

    pub(crate) async fn run(&self, context: &Context) -> Result<Outcome> {
        self.run_for(context, Demand::All).await
    }

    pub(crate) async fn run_for(&self, context: &Context, demand: Demand) -> Result<Outcome> {
        let (command, count, rows) = self.execute(context, demand).await?;
        Ok(match self.columns.clone() {
            Some(columns) => Outcome::Rows {
                columns,
                rows,
                command,
            },
            None => Outcome::Done(Tag {
                command,
                rows: Some(count),
            }),
        })
    }

    /// Runs a query. [`Self::outcome`] adds the description of its rows.
    pub(crate) async fn rows(&self, context: &Context, demand: Demand) -> Result<Rows> {
        self.execute(context, demand).await.map(|(.., rows)| rows)
    }

    pub(crate) fn outcome(&self, rows: Rows) -> Outcome {
        Outcome::Rows {
            columns: self.columns.clone().unwrap_or_default(),
            rows,
            command: "SELECT",
        }
    }

    async fn execute(
        &self,
        context: &Context,
        demand: Demand,
    ) -> Result<(&'static str, u64, Rows)> {
        let may_stop = demand != Demand::All && matches!(self.operation, Operation::Query { .. });
        let is_on_demand = self.is_interleaved
            || self.effects.forbid_batches()
            || (self.effects.locks && may_stop);
        let on_demand = is_on_demand.then(|| context.begin_on_demand());
        let (command, count, rows) = if self.ctes.is_empty() {
            // Each caller's future contains this one, and is copied whole when it is awaited.
            Box::pin(self.operation.run(context, demand)).await?
        } else {
            Box::pin(self.run_compound(context, demand, on_demand.as_deref())).await?
        };
        let rows = match (rows, on_demand) {
            (Rows::Stream(batches), Some(on_demand)) => Rows::Stream(on_demand.attach_to(batches)),
            (rows, _) => rows,
        };
        Ok((command, count, rows))
    }

    /// As in PostgreSQL, the `WITH` queries that have not been read to their end are finished last,
    /// in reverse order.
    async fn run_compound(
        &self,
        context: &Context,
        demand: Demand,
        on_demand: Option<&OnDemand>,
    ) -> Result<(&'static str, u64, Rows)> {
        let compound = context.compound.get_or_init(Default::default);
        let mut unfinished = Vec::new();
        for (operation, result) in &self.ctes {
            match (result, on_demand.filter(|_| self.is_interleaved)) {
                (None, _) => unfinished.push(operation.clone().stream(context)),
                (Some(result), Some(on_demand)) => unfinished.push(on_demand.provide(
                    result,
                    operation.clone().stream(context),
                    context,
                )),
                (Some(result), None) => {
                    let (.., rows) = operation.run(context, Demand::All).await?;
                    context.share_result(result, rows).await?;
                }
            }
        }
        let (command, count, rows) = self.operation.run(context, demand).await?;
        let rows = rows.complete(context).await?;
        while let Some(mut rest) = unfinished.pop() {
            while rest.try_next().await?.is_some() {}
        }
        compound.finish(context).await?;
        Ok((command, count, rows))
    }

    pub(crate) async fn explain(
        &self,
        context: &Context,
        options: ExplainOptions,
    ) -> Result<Vec<String>> {
        if !self.ctes.is_empty() {
            return Err(Error::unsupported("EXPLAIN of a data-modifying WITH query"));
        }
        context.transaction().finish_statement().await?;
        let started = Instant::now();
        let plan = self.operation.describe(context).await?;
        let planning = started.elapsed();
        if !options.analyze {
            return Ok(plan.render(options, Some(planning), None));
        }
        let _measuring = context.start_measuring();
        context.count_rows(
            &self.operation,
            Stage::Output,
            self.count_rows(context).await? as usize,
        );
        let execution = started.elapsed() - planning;
        let mut plan = self.operation.describe(context).await?;
        if plan.actual.is_none() {
            plan = context.measured(&self.operation, Stage::Output, plan);
        }
        Ok(plan.render(options, Some(planning), Some(execution)))
    }

    async fn count_rows(&self, context: &Context) -> Result<u64> {
        let mut count = 0;
        match self.run(context).await? {
            Outcome::Rows { mut rows, .. } => {
                while let Some(batch) = rows.next_batch().await? {
                    count += batch.len() as u64;
                }
            }
            Outcome::Done(Tag {
                rows: Some(rows), ..
            }) => count = rows,
            _ => {}
        }
        Ok(count)
    }
}

impl Operation {
    fn new(
        catalog: &Catalog,
        statement: BoundStatement,
        checks: Vec<RowCheck>,
        is_interleaved: bool,
    ) -> Result<Self> {
        // A call may observe the rows that the statement has written so far.
        let is_row_wise =
            is_interleaved || (statement.side_effects() | SideEffects::of_checks(&checks)).calls;
        Ok(match statement {
            BoundStatement::Query(query) => Self::Query {
                plan: QueryPlan::new(catalog, &query)?,
                is_volatile: query.plan.is_volatile(),
            },
            BoundStatement::Insert(insert) => {
                Self::Insert(Box::new(Insert::new(catalog, insert, checks, is_row_wise)?))
            }
            BoundStatement::Update(update) => {
                let assignments = Some(update.assignments);
                Self::Modify(Box::new(Modify::new(
                    catalog,
                    update.target,
                    assignments,
                    update.returning,
                    checks,
                    is_row_wise,
                )?))
            }
            BoundStatement::Delete(delete) => Self::Modify(Box::new(Modify::new(
                catalog,
                delete.target,
                None,
                delete.returning,
                checks,
                is_row_wise,
            )?)),
        })
    }

    fn prefers_literals(&self) -> bool {
        match self {
            Self::Query { plan, .. } => match plan {
                QueryPlan::General(_) => true,
                // A continuous view may have its result.
                QueryPlan::Generic(generic) => generic.lookup.has_aggregates(),
                QueryPlan::Simple(_) | QueryPlan::Lookup(_) => false,
            },
            _ => false,
        }
    }

    fn is_short(&self) -> bool {
        match self {
            Self::Query {
                plan: QueryPlan::Generic(generic),
                ..
            } => generic.lookup.is_short(),
            Self::Query {
                plan: QueryPlan::Simple(select),
                ..
            } => select.is_short(),
            Self::Query {
                plan: QueryPlan::Lookup(lookup),
                ..
            } => lookup.is_short(),
            Self::Query {
                plan: QueryPlan::General(_),
                ..
            }
            | Self::Merge(_)
            | Self::Inherited(_) => false,
            Self::Insert(insert) => insert.is_short(),
            Self::Modify(modify) => modify.is_short(),
        }
    }

    async fn describe(&self, context: &Context) -> Result<PlanNode> {
        let (operation, (table, input)) = match self {
            Self::Query { plan, .. } => return plan.describe(context).await,
            Self::Insert(insert) => ("Insert", insert.describe()),
            Self::Modify(modify) => (
                if modify.command() == "UPDATE" {
                    "Update"
                } else {
                    "Delete"
                },
                modify.describe(),
            ),
            Self::Merge(merge) => ("Merge", merge.describe()),
            Self::Inherited(_) => {
                return Err(Error::unsupported(
                    "EXPLAIN of a change to a table and its child tables",
                ));
            }
        };
        let input = match input {
            Input::Values(rows) => {
                let node = PlanNode::new(
                    "Result",
                    Estimate {
                        rows: rows.len() as f64,
                        ..Estimate::default()
                    },
                    Vec::new(),
                );
                context.measured(rows, Stage::Output, node)
            }
            Input::Table(path) => path.explain(context).await?,
            Input::Query(query) => query.describe(context).await?,
        };
        let mut node = PlanNode::new("ModifyTable", input.estimate, vec![input]).on(table);
        node.identity.push(("Operation", operation.into()));
        Ok(PlanNode {
            title: format!("{operation} on {table}"),
            ..node
        })
    }

    /// Runs a data-modifying `WITH` query as far as its result is read.
    fn stream(self: Arc<Self>, context: &Context) -> RowStream {
        let context = context.shared();
        let handoff = Handoff::default();
        handoff.clone().into_stream(async move {
            match &*self {
                Self::Insert(insert) => insert.run(&context, Some(handoff)).await.map(drop),
                Self::Modify(modify) => modify.run(&context, Some(handoff)).await.map(drop),
                Self::Query { .. } | Self::Merge(_) | Self::Inherited(_) => {
                    Err(Error::unsupported("MERGE in WITH"))
                }
            }
        })
    }

    /// Returns the command tag, the number of rows changed, and the result.
    async fn run(&self, context: &Context, demand: Demand) -> Result<(&'static str, u64, Rows)> {
        let (command, (count, rows)) = match self {
            Self::Query { plan, is_volatile } => {
                let rows = match (plan.run(context).await?, demand) {
                    (mut rows, Demand::First(count)) => {
                        let mut first = rows.take_at_least(count, context).await?;
                        first.truncate(count);
                        Rows::Ready(first)
                    }
                    // Side effects must be complete, and a restart possible, before the client sees
                    // a row.
                    (rows @ Rows::Stream(_), Demand::All) if *is_volatile => {
                        rows.complete(context).await?
                    }
                    (Rows::Stream(stream), _) => {
                        Rows::Stream(context.scope.interrupt.stream(stream))
                    }
                    (ready, _) => ready,
                };
                return Ok(("SELECT", 0, rows));
            }
            Self::Insert(insert) => ("INSERT 0", Box::pin(insert.run(context, None)).await?),
            Self::Modify(modify) => (modify.command(), Box::pin(modify.run(context, None)).await?),
            Self::Merge(merge) => (
                "MERGE",
                (Box::pin(merge.run(context)).await?, Rows::Ready(Vec::new())),
            ),
            Self::Inherited(parts) => (
                parts[0].command(),
                Box::pin(Modify::run_all(parts, context)).await?,
            ),
        };
        Ok((command, count, rows))
    }
}

/// Whether a statement is a bare select list without any name, such as that of a type.
fn has_only_plain_constants(statement: &Planned) -> bool {
    let Planned::Tree(Node::SelectStmt(select)) = statement else {
        return false;
    };
    let is_plain =
        |target: &ast::ResTarget| matches!(target.val, Node::Const(..) | Node::ParamRef(_));
    select.from_clause.is_empty() && select.target_list.iter().all(is_plain)
}

/// The query that `COPY table TO` stands for.
fn copied_rows(context: &Context, name: &Name, columns: &[String]) -> Result<Node> {
    let table = context.resolve(name.schema.as_deref(), &name.name);
    let table =
        table.ok_or_else(|| error!(UNDEFINED_TABLE, "relation \"{name}\" does not exist"))?;
    let target = |position: usize| ast::ResTarget {
        val: column_reference(&table.columns[position].name),
        ..Default::default()
    };
    let target_list = copied_columns(&table, columns)?
        .into_iter()
        .map(target)
        .collect();
    let source = ast::RangeVar {
        schemaname: table.schema.clone(),
        relname: table.name.clone(),
        // The rows of child tables are left out, but a partitioned table has no others.
        inh: context.catalog().objects().is_partitioned(table.oid),
        ..Default::default()
    };
    Ok(Node::SelectStmt(Box::new(ast::SelectStmt {
        target_list,
        from_clause: vec![Node::RangeVar(Box::new(source))],
        ..Default::default()
    })))
}

/// Where a DML statement gets its rows.
pub(crate) enum Input<'a> {
    Values(&'a Vec<Vec<Option<sql_planner::Expr>>>),
    Table(&'a Arc<AccessPath>),
    Query(&'a QueryPlan),
}
