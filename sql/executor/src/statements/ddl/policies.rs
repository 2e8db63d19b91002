//! Row-level security policies.

use sql_planner::binder::{Place, define_scalar};
use sql_planner::metadata::Table;
use sql_planner::objects::{Definition, Policy};
use sql_syntax::ast::{self, Node};
use sql_types::Result;

use super::Editor;
use crate::catalog::rules::CONDITION;
use crate::foundation::names::PUBLIC;
use crate::syntax::{Name, ObjectKind, Role};

impl Editor {
    pub(super) async fn create_policy(&mut self, create: &ast::CreatePolicyStmt) -> Result<()> {
        let (table, _) = self.owned(&Name::from(&create.table), &[ObjectKind::Table])?;
        let command = match create.cmd_name.as_str() {
            "select" => 'r',
            "insert" => 'a',
            "update" => 'w',
            "delete" => 'd',
            _ => '*',
        };
        let mut policy = Policy {
            command,
            is_permissive: create.permissive,
            roles: Vec::new(),
            using: None,
            with_check: None,
        };
        self.configure_policy(
            &mut policy,
            &table,
            &create.roles,
            &create.qual,
            &create.with_check,
        )
        .await?;
        self.save_under_new_name(
            self.new_object(
                "",
                &create.policy_name,
                Some(table.oid),
                Definition::Policy(policy),
            )
            .await?,
        )
        .await
    }

    pub(super) async fn alter_policy(&mut self, change: &ast::AlterPolicyStmt) -> Result<()> {
        let name = Name::from(&change.table);
        let table = self.context.require_relation(&name)?;
        let mut object = self.owned_member("policy", &name, &change.policy_name)?;
        if let Definition::Policy(policy) = &mut object.definition {
            self.configure_policy(
                policy,
                &table,
                &change.roles,
                &change.qual,
                &change.with_check,
            )
            .await?;
        }
        self.save_object(object).await
    }

    /// Changes the parts that are given.
    async fn configure_policy(
        &self,
        policy: &mut Policy,
        table: &Table,
        roles: &[ast::RoleSpec],
        using: &Node,
        with_check: &Node,
    ) -> Result<()> {
        ensure!(
            with_check.given().is_none() || !matches!(policy.command, 'r' | 'd'),
            SYNTAX_ERROR,
            "WITH CHECK cannot be applied to SELECT or DELETE"
        );
        ensure!(
            using.given().is_none() || policy.command != 'a',
            SYNTAX_ERROR,
            "only WITH CHECK expression allowed for INSERT"
        );
        if !roles.is_empty() {
            let names = self
                .role_names(roles.iter().map(Role::from).collect::<Vec<_>>(), false)
                .await?;
            policy.roles = if names.iter().any(|name| name == PUBLIC) {
                vec![PUBLIC.to_owned()]
            } else {
                names
            };
        }
        for (stored, expr) in [
            (&mut policy.using, using),
            (&mut policy.with_check, with_check),
        ] {
            if let Some(expr) = expr.given() {
                *stored =
                    Some(define_scalar(expr, table, CONDITION, Place::Policy, &*self.context)?.0);
            }
        }
        Ok(())
    }
}
