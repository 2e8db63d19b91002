//! `corewheel cluster finalize-upgrade`.

use super::sharding::confirm;
use super::{Common, cell, items, table};
use crate::{EXIT_FAILED, ToolError};
use clap::Args;
use serde_json::Value;

#[derive(Args)]
pub(super) struct UpgradeOptions {
    /// Show what each member supports and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

impl UpgradeOptions {
    pub(super) fn run(&self) -> Result<u8, ToolError> {
        let server = self.common.server()?;
        if self.dry_run || !self.yes {
            let preview = server.ask(&["FINALIZE-UPGRADE", "DRYRUN"])?;
            if !self.common.print(&preview, render) {
                return Ok(EXIT_FAILED);
            }
            if self.dry_run || is_final(&preview) {
                return Ok(0);
            }
            confirm()?;
        }
        self.common
            .print(&server.ask(&["FINALIZE-UPGRADE"])?, render);
        Ok(0)
    }
}

/// A line for `cluster status` while an upgrade has not been finalized.
pub(super) fn notice(status: &Value) -> String {
    let level = &status["feature_level"];
    let highest = &status["highest_feature_level"];
    if level.as_u64() >= highest.as_u64() || status["members"].as_array().is_some_and(Vec::is_empty)
    {
        return String::new();
    }
    format!(
        "\nFeature level {level}. This node supports {highest}; once all do, run `corewheel \
         cluster finalize-upgrade`.\n"
    )
}

fn is_final(report: &Value) -> bool {
    report["level"].as_u64() >= report["target"].as_u64()
}

fn render(report: &Value) -> (String, bool) {
    let level = &report["level"];
    let target = &report["target"];
    let obstacles = items(&report["obstacles"]);
    if report["raised"] == true {
        return (
            format!("The cluster is now at feature level {level}.\n"),
            true,
        );
    }
    if is_final(report) {
        return (
            format!("The cluster is already at feature level {level}.\n"),
            true,
        );
    }
    let rows = items(&report["members"]).iter().map(|member| {
        [
            cell(&member["peer_address"]),
            cell(&member["highest_level"]),
        ]
    });
    let mut text = format!(
        "{}\nThe cluster is at feature level {level}.\n",
        table(["PEER", "HIGHEST LEVEL"], rows)
    );
    text.extend(
        obstacles
            .iter()
            .map(|obstacle| format!("Problem: {}\n", cell(obstacle))),
    );
    if obstacles.is_empty() {
        text += &format!(
            "Raising it to {target} cannot be undone: older releases can then neither join nor \
             open the data.\n"
        );
    }
    (text, obstacles.is_empty())
}
