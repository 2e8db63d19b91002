//! Binds `FOR UPDATE` and the other locking clauses.

use sql_syntax::ast::{self, LockWaitPolicy};
use sql_types::{Error, Result, sqlstate};

use super::scope::RelationKind;
use super::{Binder, reject};
use crate::locking::TableLock;
use crate::metadata::TableKind;
use crate::{Access, AccessKind, JoinKind, LockWait, Node, Plan, TableScan};

/// The tables from which each row of a view or subquery takes exactly one row, or the feature that
/// prevents locking them.
pub(super) fn lockable(plan: &Plan) -> Result<Vec<TableScan>, &'static str> {
    match &plan.node {
        Node::Scan(scan) if matches!(scan.table.kind, TableKind::Table | TableKind::View(_)) => {
            Ok(vec![scan.clone()])
        }
        Node::Scan(_) => Err("row locking in a relation other than a table"),
        Node::Values(..) | Node::Shared(..) | Node::WorkTable(..) => Ok(Vec::new()),
        Node::Join(JoinKind::Left | JoinKind::Full, _) => {
            Err("row locking on the nullable side of an outer join")
        }
        Node::Aggregate(..) | Node::Distinct(..) | Node::Window(..) => {
            Err("row locking with grouping, DISTINCT or window functions")
        }
        Node::SetOperation(_) => Err("row locking with UNION, INTERSECT or EXCEPT"),
        _ => plan
            .inputs
            .iter()
            .map(lockable)
            .collect::<Result<Vec<_>, _>>()
            .map(|scans| scans.concat()),
    }
}

impl Binder<'_> {
    pub(super) fn lock_rows(
        &mut self,
        mut plan: Plan,
        clauses: &[ast::LockingClause],
    ) -> Result<Plan> {
        let mut locks: Vec<TableLock> = Vec::new();
        for ast::LockingClause {
            locked_rels: names,
            strength,
            wait_policy,
        } in clauses
        {
            let wait = match wait_policy {
                LockWaitPolicy::Block => LockWait::Block,
                LockWaitPolicy::Skip => LockWait::SkipLocked,
                LockWaitPolicy::Error => LockWait::NoWait,
            };
            for scan in self.locked_tables(names)? {
                match locks.iter_mut().find(|lock| lock.scan.first == scan.first) {
                    Some(lock) => {
                        lock.strength = lock.strength.max(*strength);
                        lock.wait = lock.wait.max(wait);
                    }
                    None => locks.push(TableLock {
                        scan,
                        strength: *strength,
                        wait,
                    }),
                }
            }
        }
        for lock in &locks {
            let is_scanned = plan
                .nodes()
                .any(|node| matches!(node, Node::Scan(scan) if scan.first == lock.scan.first));
            reject(&[(
                !is_scanned && self.has_heirs(&lock.scan.table),
                "row locking in a table with child tables",
            )])?;
            plan =
                plan.filter(self.policy(&lock.scan, self.definer(), AccessKind::Update, false)?);
        }
        Ok(if locks.is_empty() {
            plan
        } else {
            plan.then(Node::Lock(locks))
        })
    }

    /// The tables behind the named relations, or behind all. Each needs the `UPDATE` privilege, and
    /// so does each view on the way.
    fn locked_tables(&mut self, names: &[ast::RangeVar]) -> Result<Vec<TableScan>> {
        for name in names {
            if name.schema().is_some() {
                return Err(name.location.attach_to(Error::syntax(
                    "a locking clause must specify unqualified relation names",
                )));
            }
            let Some(qualifier) = self
                .level
                .relations()
                .find(|found| found.name == name.relname)
                .map(|found| found.qualifier.clone())
            else {
                let message = format!(
                    "relation \"{}\" in locking clause not found in FROM clause",
                    name.relname
                );
                return Err(name
                    .location
                    .attach_to(Error::new(sqlstate::UNDEFINED_TABLE, message)));
            };
            self.note(|notes| _ = notes.locked.insert(name.location.0, qualifier));
        }
        let mut scans = Vec::new();
        let mut accesses = Vec::new();
        for relation in self.level.relations().filter(|relation| {
            names.is_empty() || names.iter().any(|name| name.relname == relation.name)
        }) {
            let tables = match &relation.kind {
                RelationKind::Stored(scan) => {
                    lockable(&Plan::leaf(Node::Scan(scan.clone()))).map_err(Error::unsupported)?
                }
                RelationKind::Derived(tables) => tables.clone().map_err(Error::unsupported)?,
                RelationKind::Function(_) | RelationKind::Other if names.is_empty() => continue,
                _ => {
                    return Err(Error::unsupported(
                        "row locking in a function, WITH query or join",
                    ));
                }
            };
            reject(&[(
                relation.nullable && !tables.is_empty(),
                "row locking on the nullable side of an outer join",
            )])?;
            let is_locked = |access: &&Access| {
                tables.iter().any(|scan| scan.table.oid == access.relation)
                    || self
                        .catalog
                        .relation_by_oid(access.relation)
                        .is_some_and(|table| table.view().is_some())
            };
            accesses.extend(
                self.accesses[relation.accesses.clone()]
                    .iter()
                    .filter(is_locked)
                    .cloned(),
            );
            scans.extend(tables);
        }
        self.accesses
            .extend(accesses.into_iter().map(|access| Access {
                kind: AccessKind::Update,
                columns: Vec::new(),
                ..access
            }));
        Ok(scans)
    }
}
