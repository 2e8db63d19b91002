//! Generates the pages in `docs/reference` from the command, setting and metric tables, and fails
//! if the committed pages are stale.

use config::catalog::descriptions;
use config::namespaces::FIELDS;
use config::redis_conf::directives::{UNSUPPORTED, without_effect};
use config::settings::OLD_NAMES;
use shards::command::{COMMANDS_BY_NUMBER, Category};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use telemetry::prometheus::catalog;

const REGENERATE: &str = "UPDATE_REFERENCES=1 cargo test --test whole references::";

fn check_page(file: &str, title: &str, body: &str) {
    let page =
        format!("# {title}\n\nThis page is generated. To update it, run `{REGENERATE}`.\n\n{body}");
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs/reference")
        .join(file);
    if std::env::var_os("UPDATE_REFERENCES").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page,
        "docs/reference/{file} is stale; run `{REGENERATE}`"
    );
}

fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let escape = |cell: String| {
        if cell.starts_with('`') {
            cell
        } else {
            cell.replace('*', "\\*").replace('<', "\\<")
        }
        .replace('|', "\\|")
    };
    let rows = [header, ["---"; N]]
        .map(|row| row.map(str::to_owned))
        .into_iter()
        .chain(rows);
    rows.fold("\n".to_owned(), |table, row| {
        table + "| " + &row.map(escape).join(" | ") + " |\n"
    })
}

fn code(text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        format!("`{text}`")
    }
}

fn code_list<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    items.into_iter().map(code).collect::<Vec<_>>().join(", ")
}

#[test]
fn commands_page_is_current() {
    let mut groups: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    // A container is listed only if it can run without a subcommand.
    for command in COMMANDS_BY_NUMBER
        .iter()
        .filter(|command| command.subcommands.is_empty() || command.takes(1))
    {
        let usage = format!(
            "{} {}",
            command.full_name.replace('|', " ").to_uppercase(),
            command.syntax
        );
        let row = [
            code(usage.trim_end()),
            command.summary.to_owned(),
            code_list(command.categories_all().iter().map(Category::name)),
        ];
        groups
            .entry(command.group)
            .or_default()
            .insert(command.full_name, row);
    }
    let mut body = "See also the [differences from Redis](../compatibility.md).\n".to_owned();
    for (group, rows) in groups {
        body += &format!(
            "\n## {group}\n{}",
            table(
                ["Command", "Description", "ACL categories"],
                rows.into_values()
            )
        );
    }
    check_page("commands.md", "Commands", &body);
}

#[test]
fn settings_page_is_current() {
    let settings = descriptions().into_iter().map(|(name, setting)| {
        let is_live = if setting.is_live { "yes" } else { "no" };
        // A flag's help text ends with its default.
        let (summary, default) = match setting.summary.rsplit_once(" Default: ") {
            Some((summary, default)) => (summary, default.trim_end_matches('.')),
            None => (&*setting.summary, &*setting.default),
        };
        [
            code(name),
            summary.to_owned(),
            setting.kind.to_string(),
            default.to_owned(),
            is_live.to_owned(),
        ]
    });
    let fields = FIELDS.iter().map(|field| {
        [
            code(field.name),
            field.summary.to_owned(),
            field.kind.to_string(),
        ]
    });
    let other_names = OLD_NAMES
        .iter()
        .map(|(other, name)| [format!("`{other}`"), format!("`{name}`")]);
    let unsupported = UNSUPPORTED.iter().map(|directive| {
        [
            code(directive.name),
            code(directive.default),
            directive.advice.to_owned(),
        ]
    });
    let body = [
        "[Configuration](../configuration.md) explains how to set these. Runtime settings can \
         change without a restart.\n",
        &table(
            ["Setting", "Description", "Values", "Default", "Runtime"],
            settings,
        ),
        "\n## Namespace settings\n",
        &table(["Field", "Description", "Values"], fields),
        "\n## Other names\n\nThese names of Redis and Valkey are accepted too.\n",
        &table(["Name", "Setting"], other_names),
        "\n## Unsupported Redis directives\n\nAny value other than Redis's default prevents \
         startup.\n",
        &table(["Directive", "Default", "Advice"], unsupported),
        "\n## Redis directives without effect\n\nThese are accepted and listed in one warning at \
         startup.\n\n",
        &code_list(without_effect().collect::<BTreeSet<_>>()),
        "\n",
    ];
    check_page("settings.md", "Settings", &body.concat());
}

#[test]
fn metrics_page_is_current() {
    let rows = catalog::ALL.iter().map(|metric| {
        [
            code(metric.name),
            metric.kind.as_str().to_owned(),
            code_list(metric.labels.iter().copied()),
            metric.help.to_owned(),
        ]
    });
    let introduction = "`GET /metrics` serves these in Prometheus text or OpenMetrics format. \
        Counters reset on restart and `CONFIG RESETSTAT`.\n\
        Persistence, archive and replication metrics appear only when those features are in use.\n";
    check_page(
        "metrics.md",
        "Metrics",
        &(introduction.to_owned() + &table(["Metric", "Type", "Labels", "Description"], rows)),
    );
}
