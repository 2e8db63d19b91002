//! Diagrams of a definition. Nodes have generated IDs, so users' names appear only in escaped
//! labels.

use crate::definition::Definition;
use std::collections::BTreeMap;
use std::time::Duration;

impl Definition {
    /// A Mermaid state diagram.
    pub fn mermaid(&self) -> String {
        let escape = |text: &str| -> String {
            let is_plain = |c: char| c.is_alphanumeric() || " _.,=!|()".contains(c);
            let escaped: String = text
                .chars()
                .map(|c| {
                    if is_plain(c) {
                        c.to_string()
                    } else {
                        format!("#{};", u32::from(c))
                    }
                })
                .collect();
            // Mermaid takes any line that contains `direction LR` for a statement.
            escaped.replace("direction ", "direction#32;")
        };
        let ids = self.node_ids();
        let mut lines = vec!["stateDiagram-v2".to_owned()];
        lines.extend(
            ids.iter()
                .map(|(state, id)| format!("state \"{}\" as s{id}", escape(state))),
        );
        lines.push(format!("[*] --> s{}", ids[self.initial.as_str()]));
        lines.extend(self.arrows().map(|(from, to, label)| {
            format!("s{} --> s{}: {}", ids[from], ids[to], escape(&label))
        }));
        lines.extend(
            self.finals
                .iter()
                .map(|state| format!("s{} --> [*]", ids[state.as_str()])),
        );
        lines.join("\n    ") + "\n"
    }

    /// A Graphviz graph.
    pub fn dot(&self) -> String {
        let escape = |text: &str| {
            text.replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('&', "&amp;")
        };
        let ids = self.node_ids();
        let mut lines = [
            "digraph {",
            "rankdir=LR",
            "node [shape=box, style=rounded]",
            "start [shape=point]",
        ]
        .map(String::from)
        .to_vec();
        lines.extend(
            ids.iter()
                .map(|(state, id)| format!("s{id} [label=\"{}\"]", escape(state))),
        );
        lines.extend(
            self.finals
                .iter()
                .map(|state| format!("s{} [peripheries=2]", ids[state.as_str()])),
        );
        lines.push(format!("start -> s{}", ids[self.initial.as_str()]));
        lines.extend(self.arrows().map(|(from, to, label)| {
            format!(
                "s{} -> s{} [label=\"{}\"]",
                ids[from],
                ids[to],
                escape(&label)
            )
        }));
        lines.join("\n    ") + "\n}\n"
    }

    fn node_ids(&self) -> BTreeMap<&str, usize> {
        let mut ids: BTreeMap<_, _> = self
            .states
            .iter()
            .map(|state| (state.as_str(), 0))
            .collect();
        ids.values_mut()
            .enumerate()
            .for_each(|(index, id)| *id = index);
        ids
    }

    fn arrows(&self) -> impl Iterator<Item = (&str, &str, String)> {
        /// A transition's label is repeated for each source state, so long ones are cut.
        const LABEL_CHARS_MAX: usize = 120;
        let timeouts: BTreeMap<_, _> = self
            .timeouts
            .iter()
            .map(|each| ((each.state.as_str(), &each.event), each.after.0))
            .collect();
        self.edges().map(move |(from, transition)| {
            let mut label = transition.event.clone();
            if let Some(ms) = timeouts.get(&(from, &transition.event)) {
                label += &format!(
                    " (after {})",
                    humantime::format_duration(Duration::from_millis(*ms))
                );
            }
            label.extend(
                transition
                    .guard
                    .iter()
                    .map(|guard| format!(" if {}", guard.trim().replace(char::is_control, " "))),
            );
            if let Some((cut, _)) = label.char_indices().nth(LABEL_CHARS_MAX) {
                label.replace_range(cut.., "...");
            }
            (from, transition.to.as_str(), label)
        })
    }
}
