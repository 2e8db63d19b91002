//! `EXPLAIN`: a description of a plan, and its text and JSON forms, which follow PostgreSQL's.

mod expr;
mod meter;

use std::time::Duration;

use serde_json::Value;

pub use self::expr::{expr_text, sort_key_text};
pub use self::meter::PlanReport;
pub(crate) use self::meter::{Meter, Stage};
use crate::syntax::ExplainOptions;

/// The expected size and cost of an operator's result, its inputs included. A unit of cost is about
/// a microsecond.
#[derive(Clone, Copy, Debug, Default)]
pub struct Estimate {
    /// The number of rows.
    pub rows: f64,
    /// The cost of the first row.
    pub startup: f64,
    /// The cost of all rows.
    pub total: f64,
}

/// What an operator did, summed over all the times that it ran.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Measurement {
    /// How often it was started.
    pub loops: u64,
    /// The rows that it returned.
    pub rows: u64,
    /// The time until its first rows.
    pub startup: Duration,
    /// The time for all its rows.
    pub total: Duration,
}

/// One operator of a plan.
#[derive(Default)]
pub struct PlanNode {
    /// Its line in the text form.
    pub title: String,
    /// What the title stands for in the JSON form, starting with `Node Type`.
    pub identity: Vec<(&'static str, Value)>,
    /// Conditions, keys and the like.
    pub details: Vec<(&'static str, Value)>,
    /// The optimizer's expectation.
    pub estimate: Estimate,
    /// The estimated bytes of a row.
    pub width: usize,
    /// Set if it was measured.
    pub actual: Option<Measurement>,
    /// The operators that it reads.
    pub inputs: Vec<PlanNode>,
}

fn milliseconds(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

fn rounded(cost: f64) -> Value {
    ((cost * 100.0).round() / 100.0).into()
}

impl Measurement {
    /// The startup time, total time and rows of an average loop.
    fn per_loop(&self) -> (f64, f64, u64) {
        let loops = self.loops.clamp(1, u32::MAX.into()) as u32;
        (
            milliseconds(self.startup / loops),
            milliseconds(self.total / loops),
            (self.rows as f64 / f64::from(loops)).round() as u64,
        )
    }
}

impl PlanNode {
    /// An operator whose title is its type.
    pub fn new(node_type: &str, estimate: Estimate, inputs: Vec<Self>) -> Self {
        let width = inputs.first().map_or(0, |input| input.width);
        Self {
            title: node_type.to_owned(),
            identity: vec![("Node Type", node_type.into())],
            estimate,
            width,
            inputs,
            ..Self::default()
        }
    }

    /// Names the relation that the operator reads or writes.
    pub fn on(mut self, relation: &str) -> Self {
        self.title += &format!(" on {relation}");
        self.identity.push(("Relation Name", relation.into()));
        self
    }

    /// The rows of the result of `EXPLAIN`.
    pub fn render(
        &self,
        options: ExplainOptions,
        planning: Option<Duration>,
        execution: Option<Duration>,
    ) -> Vec<String> {
        let times = [("Planning Time", planning), ("Execution Time", execution)]
            .into_iter()
            .filter(|_| options.summary);
        let mut lines = Vec::new();
        let times = times.filter_map(|(name, time)| Some((name, milliseconds(time?))));
        if options.json {
            self.write_json(6, options, &mut lines);
            let time: String = times
                .map(|(name, time)| format!(",\n    \"{name}\": {time:.3}"))
                .collect();
            return vec![format!(
                "[\n  {{\n    \"Plan\": {{\n{}\n    }}{time}\n  }}\n]",
                lines.join("\n")
            )];
        }
        self.write_text(0, options, &mut lines);
        lines.extend(times.map(|(name, time)| format!("{name}: {time:.3} ms")));
        lines
    }

    fn write_text(&self, depth: usize, options: ExplainOptions, lines: &mut Vec<String>) {
        let mut line = format!(
            "{:>1$}{2}",
            if depth == 0 { "" } else { "->  " },
            6 * depth,
            self.title
        );
        if options.costs {
            let Estimate {
                rows,
                startup,
                total,
            } = self.estimate;
            line += &format!(
                "  (cost={startup:.2}..{total:.2} rows={rows:.0} width={})",
                self.width
            );
        }
        line += &match self.actual.map(|actual| (actual.per_loop(), actual.loops)) {
            None => String::new(),
            Some((_, 0)) => " (never executed)".to_owned(),
            Some(((startup, total, rows), loops)) if options.timing => {
                format!(" (actual time={startup:.3}..{total:.3} rows={rows} loops={loops})")
            }
            Some(((.., rows), loops)) => format!(" (actual rows={rows} loops={loops})"),
        };
        lines.push(line);
        let plain = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        for (name, value) in &self.details {
            let text = value.as_array().map_or_else(
                || plain(value),
                |items| items.iter().map(plain).collect::<Vec<_>>().join(", "),
            );
            lines.push(format!("{:1$}{name}: {text}", "", 6 * depth + 2));
        }
        self.inputs
            .iter()
            .for_each(|input| input.write_text(depth + 1, options, lines));
    }

    /// Writes the members of the node's object in a fixed order, which a JSON map would not keep.
    fn write_json(&self, indent: usize, options: ExplainOptions, lines: &mut Vec<String>) {
        let mut members = self.identity.clone();
        if options.costs {
            let Estimate {
                rows,
                startup,
                total,
            } = self.estimate;
            members.extend([
                ("Startup Cost", rounded(startup)),
                ("Total Cost", rounded(total)),
            ]);
            members.extend([
                ("Plan Rows", (rows.round() as u64).into()),
                ("Plan Width", self.width.into()),
            ]);
        }
        if let Some(actual) = self.actual {
            let (startup, total, rows) = actual.per_loop();
            if options.timing {
                members.extend([
                    ("Actual Startup Time", startup.into()),
                    ("Actual Total Time", total.into()),
                ]);
            }
            members.extend([
                ("Actual Rows", rows.into()),
                ("Actual Loops", actual.loops.into()),
            ]);
        }
        members.extend(self.details.iter().cloned());
        let margin = " ".repeat(indent);
        let count = members.len() + self.inputs.len();
        let comma = |position: usize, count: usize| if position + 1 < count { "," } else { "" };
        for (position, (name, value)) in members.iter().enumerate() {
            lines.push(format!(
                "{margin}\"{name}\": {value}{}",
                comma(position, count)
            ));
        }
        if !self.inputs.is_empty() {
            lines.push(format!("{margin}\"Plans\": ["));
            for (position, input) in self.inputs.iter().enumerate() {
                lines.push(format!("{margin}  {{"));
                input.write_json(indent + 4, options, lines);
                lines.push(format!(
                    "{margin}  }}{}",
                    comma(position, self.inputs.len())
                ));
            }
            lines.push(format!("{margin}]"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_show_the_same_tree() {
        let estimate = Estimate {
            rows: 2.0,
            startup: 0.5,
            total: 1.234,
        };
        let scan = || PlanNode {
            details: vec![("Filter", "(a = '\"')".into())],
            ..PlanNode::new("Seq Scan", estimate, Vec::new()).on("t")
        };
        let plan = PlanNode::new("Append", estimate, vec![scan(), scan()]);
        let text = plan.render(ExplainOptions::new(false), None, None);
        assert_eq!(
            text[1..3],
            [
                "  ->  Seq Scan on t  (cost=0.50..1.23 rows=2 width=0)",
                "        Filter: (a = '\"')"
            ]
        );
        let json = plan.render(
            ExplainOptions {
                json: true,
                ..ExplainOptions::new(true)
            },
            Some(Duration::from_millis(1)),
            Some(Duration::from_millis(2)),
        );
        let json: Value = serde_json::from_str(&json[0]).unwrap();
        assert_eq!(json[0]["Plan"]["Plans"][1]["Filter"], "(a = '\"')");
        assert_eq!(
            (&json[0]["Plan"]["Total Cost"], &json[0]["Execution Time"]),
            (&1.23.into(), &2.0.into())
        );
        assert_eq!(json[0]["Planning Time"], 1.0);
    }
}
