//! Computes the columns that `SEARCH` and `CYCLE` add to a recursive query.

use std::mem::{replace, take};

use sql_syntax::ast::CommonTableExpr;
use sql_types::{Error, Result, sqlstate};

use super::Binder;
use super::scope::{Clause, Item, Level, RelationKind, Scope};
use crate::Expr;

/// The columns that one term of the query adds.
#[derive(Default)]
pub(super) struct Traversal {
    /// `SEARCH BREADTH FIRST` ends them with its depth, which has no name and is not returned.
    pub(super) items: Vec<Item>,
    /// With `CYCLE`, whether the row of the previous iteration is followed further.
    pub(super) continues: Option<Expr>,
}

impl Binder<'_> {
    /// `row` has the term's values under the names of the query's columns. `previous` has the added
    /// columns of the previous iteration, and is empty for the first term.
    pub(super) fn traversal(
        &mut self,
        cte: &CommonTableExpr,
        row: &[Item],
        previous: &[Expr],
    ) -> Result<Traversal> {
        let mut added = Traversal::default();
        let mut depth = None;
        if let Some(search) = &cte.search_clause {
            let (fields, mut names) = listed_values(row, &search.search_col_list)?;
            let value = if search.search_breadth_first {
                names.extend(
                    previous
                        .last()
                        .map(|depth| Item::new("depth", depth.clone())),
                );
                let next = if previous.is_empty() {
                    "0::int8"
                } else {
                    "depth + 1"
                };
                depth = Some(Item::new("", self.formula(next, &names)?));
                self.formula(&format!("ROW({next}, {fields})"), &names)?
            } else {
                self.extended_path(previous.first(), &fields, &names)?
            };
            added
                .items
                .push(Item::new(&search.search_seq_column, value));
        }
        if let Some(cycle) = &cte.cycle_clause {
            let (fields, mut names) = listed_values(row, &cycle.cycle_col_list)?;
            let marks = self.exprs([&cycle.cycle_mark_value, &cycle.cycle_mark_default])?;
            let (marks, _) = self.unify("CYCLE", marks)?;
            let mut mark = marks[1].clone();
            let mut path = None;
            if let Some([old_mark, old_path, ..]) = previous.get(added.items.len()..) {
                let values = [&marks[0], &marks[1], old_mark, old_path].map(Expr::clone);
                names.extend(
                    ["closed", "open", "mark", "visited"]
                        .into_iter()
                        .zip(values)
                        .map(|(name, value)| Item::new(name, value)),
                );
                mark = self.formula(
                    &format!("CASE WHEN ROW({fields}) = ANY (visited) THEN closed ELSE open END"),
                    &names,
                )?;
                added.continues = Some(self.formula("mark <> closed", &names)?);
                path = Some(old_path);
            }
            added.items.push(Item::new(&cycle.cycle_mark_column, mark));
            added.items.push(Item::new(
                &cycle.cycle_path_column,
                self.extended_path(path, &fields, &names)?,
            ));
        }
        for (position, new) in added.items.iter().enumerate() {
            if row
                .iter()
                .chain(&added.items[..position])
                .any(|item| item.name == new.name)
            {
                return Err(Error::syntax(format!(
                    "column name \"{}\" is already used in the WITH query",
                    new.name
                )));
            }
        }
        added.items.extend(depth);
        Ok(added)
    }

    fn extended_path(
        &mut self,
        previous: Option<&Expr>,
        fields: &str,
        names: &[Item],
    ) -> Result<Expr> {
        let mut names = names.to_vec();
        names.extend(previous.map(|path| Item::new("path", path.clone())));
        let prefix = if previous.is_some() { "path || " } else { "" };
        self.formula(&format!("{prefix}ARRAY[ROW({fields})]"), &names)
    }

    /// Binds a fixed expression in which only these names are visible.
    fn formula(&mut self, sql: &str, names: &[Item]) -> Result<Expr> {
        let scopes = vec![Scope::new(
            String::new(),
            names.to_vec(),
            RelationKind::Other,
        )];
        let level = replace(
            &mut self.level,
            Level {
                scopes,
                ..Level::default()
            },
        );
        let notes = take(&mut self.notes);
        let is_stored = replace(&mut self.is_stored, true);
        let bound =
            sql_syntax::parse_expr(sql).and_then(|tree| self.expr_in(Clause::Plain("WITH"), &tree));
        self.level = level;
        self.notes = notes;
        self.is_stored = is_stored;
        bound.map_err(super::without_position)
    }
}

/// Names the listed columns `c0`, `c1` and so on. Returns that list as SQL, and their values.
fn listed_values(row: &[Item], listed: &[String]) -> Result<(String, Vec<Item>)> {
    let mut values = Vec::new();
    for (position, name) in listed.iter().enumerate() {
        if listed[..position].contains(name) {
            return Err(Error::new(
                sqlstate::DUPLICATE_COLUMN,
                format!("column \"{name}\" specified more than once"),
            ));
        }
        let item = row.iter().find(|item| item.name == *name);
        let item = item.ok_or_else(|| {
            Error::syntax(format!("column \"{name}\" not in WITH query column list"))
        })?;
        values.push(Item::new(format!("c{position}"), item.expr.clone()));
    }
    let names: Vec<_> = values.iter().map(|item| item.name.as_str()).collect();
    Ok((names.join(", "), values))
}
