//! The semantic checks of a definition.

use crate::definition::{Definition, Millis, Nulls, UnknownFields, parse};
use crate::guard::Guard;
use crate::json;
use crate::limits::{
    ALTERNATIVES_MAX, DEFINITION_BYTES_MAX, DURATION_MS, EDGES_MAX, JSON_DEPTH_MAX,
};
use crate::problem::{Problem, Severity, locate};
use crate::request::check_name;
use std::collections::{BTreeMap, BTreeSet};

/// Problems reported per severity.
const PROBLEMS_MAX: usize = 100;

/// The result of validation.
pub struct Report {
    /// Present unless there is an error.
    pub definition: Option<Definition>,
    /// Errors, then warnings.
    pub problems: Vec<Problem>,
}

/// Parses and checks a JSON or YAML definition. `unknown_fields` is the severity of a field that
/// has no meaning, or is null. rstmdb accepts both.
pub fn validate(text: &str, unknown_fields: Severity) -> Report {
    let text = text.trim_start_matches('\u{feff}');
    let (definition, nulls) = match parse_within_limits(text) {
        Ok(parsed) => parsed,
        Err(problem) => {
            return Report {
                definition: None,
                problems: vec![problem],
            };
        }
    };
    let mut checker = Checker::default();
    checker.fields(&definition.unknown, "", unknown_fields);
    for path in nulls.paths() {
        let message = "the value is empty or null; give one, or remove the field";
        checker.report(unknown_fields, &path, message.to_owned());
    }
    checker.states(&definition);
    checker.transitions(&definition, unknown_fields);
    checker.timeouts(&definition);
    let is_valid = checker.errors.is_empty();
    if is_valid {
        checker.reachability(&definition);
    }
    let mut problems = checker.errors;
    problems.extend(checker.warnings);
    if !problems.is_empty() {
        locate(&mut problems, text);
    }
    Report {
        definition: is_valid.then_some(definition),
        problems,
    }
}

fn parse_within_limits(text: &str) -> Result<(Definition, Nulls), Problem> {
    let limit = |size, max, unit| {
        if size > max {
            Err(Problem::syntax(
                &format!("the definition exceeds {max} {unit}"),
                None,
            ))
        } else {
            Ok(())
        }
    };
    limit(text.len(), DEFINITION_BYTES_MAX, "bytes")?;
    let definition: Definition = parse(text)?;
    limit(
        definition.canonical().len(),
        DEFINITION_BYTES_MAX,
        "bytes as JSON",
    )?;
    limit(definition.edges().count(), EDGES_MAX, "transitions")?;
    limit(
        definition.meta.as_ref().map_or(0, json::depth),
        JSON_DEPTH_MAX,
        "levels of nesting",
    )?;
    Ok((definition, parse(text)?))
}

#[derive(Default)]
struct Checker<'a> {
    states: BTreeSet<&'a str>,
    finals: BTreeSet<&'a str>,
    /// The pairs of state and event that have a transition without a guard.
    unguarded: BTreeSet<(&'a str, &'a str)>,
    errors: Vec<Problem>,
    warnings: Vec<Problem>,
}

impl<'a> Checker<'a> {
    fn report(&mut self, severity: Severity, path: &str, message: String) {
        let problems = if severity == Severity::Error {
            &mut self.errors
        } else {
            &mut self.warnings
        };
        if problems.len() < PROBLEMS_MAX {
            problems.push(Problem {
                severity,
                message,
                path: path.to_owned(),
                line: None,
                column: None,
            });
        }
    }

    fn error(&mut self, path: &str, message: impl ToString) {
        self.report(Severity::Error, path, message.to_string());
    }

    fn fields(&mut self, unknown: &UnknownFields, prefix: &str, severity: Severity) {
        for name in unknown.keys() {
            self.report(
                severity,
                &format!("{prefix}{}", name.escape_debug()),
                "unknown field".to_owned(),
            );
        }
    }

    fn name(&mut self, path: &str, name: &str) -> bool {
        check_name(name)
            .map_err(|rule| self.error(path, format!("a name {rule}")))
            .is_ok()
    }

    fn reference(&mut self, path: &str, state: &str) {
        if self.name(path, state) && !self.states.contains(state) {
            self.error(path, format!("state '{state}' is not listed in states"));
        }
    }

    fn duration(&mut self, path: &str, Millis(ms): Millis) {
        if !DURATION_MS.contains(&ms) {
            self.error(path, "a duration must be between 10 ms and 100 years");
        }
    }

    fn states(&mut self, definition: &'a Definition) {
        for (index, state) in definition.states.iter().enumerate() {
            let path = format!("states[{index}]");
            if self.name(&path, state) && !self.states.insert(state) {
                self.report(
                    Severity::Warning,
                    &path,
                    format!("state '{state}' is listed twice"),
                );
            }
        }
        self.reference("initial", &definition.initial);
        for (index, state) in definition.finals.iter().enumerate() {
            self.reference(&format!("final[{index}]"), state);
            self.finals.insert(state);
        }
        match definition.retention {
            Some(_) if self.finals.is_empty() => self.error(
                "retention",
                "retention applies to final states, and there are none",
            ),
            Some(retention) => self.duration("retention", retention),
            None => {}
        }
    }

    fn transitions(&mut self, definition: &'a Definition, unknown_fields: Severity) {
        let mut alternatives = BTreeMap::new();
        for (index, transition) in definition.transitions.iter().enumerate() {
            let path = |field: &str| format!("transitions[{index}].{field}");
            let event = transition.event.as_str();
            self.fields(&transition.unknown, &path(""), unknown_fields);
            self.reference(&path("to"), &transition.to);
            if let Some(Err(error)) = transition.guard.as_deref().map(Guard::parse) {
                self.error(&path("guard"), error);
            }
            if !self.name(&path("event"), event) {
                continue;
            }
            for (position, from) in transition.from.iter().map(String::as_str).enumerate() {
                let path = if transition.from.len() == 1 {
                    path("from")
                } else {
                    path(&format!("from[{position}]"))
                };
                self.reference(&path, from);
                if self.finals.contains(from) {
                    self.error(
                        &path,
                        format!("no transition may leave the final state '{from}'"),
                    );
                } else if self.unguarded.contains(&(from, event)) {
                    self.error(
                        &path,
                        format!(
                            "never taken: an earlier transition from '{from}' on '{event}' has no \
                             guard"
                        ),
                    );
                } else if *alternatives
                    .entry((from, event))
                    .and_modify(|count| *count += 1)
                    .or_insert(1)
                    > ALTERNATIVES_MAX
                {
                    self.error(
                        &path,
                        format!(
                            "more than {ALTERNATIVES_MAX} transitions from '{from}' on '{event}'"
                        ),
                    );
                } else if transition.guard.is_none() {
                    self.unguarded.insert((from, event));
                }
            }
        }
    }

    fn timeouts(&mut self, definition: &'a Definition) {
        let mut seen = BTreeSet::new();
        for (index, timeout) in definition.timeouts.iter().enumerate() {
            let path = |field| format!("timeouts[{index}].{field}");
            let state = timeout.state.as_str();
            let event = timeout.event.as_str();
            self.reference(&path("state"), state);
            self.duration(&path("after"), timeout.after);
            if !seen.insert(state) {
                self.error(
                    &path("state"),
                    format!("state '{state}' already has a timeout"),
                );
            }
            // A timeout has no client to report a failure to.
            if !self.unguarded.contains(&(state, event)) {
                self.error(
                    &path("event"),
                    format!(
                        "a timeout needs a transition from '{state}' on '{event}' without a guard"
                    ),
                );
            }
        }
    }

    fn reachability(&mut self, definition: &Definition) {
        let mut targets: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        definition
            .edges()
            .for_each(|(from, transition)| targets.entry(from).or_default().push(&transition.to));
        let mut reached = BTreeSet::new();
        let mut pending = vec![definition.initial.as_str()];
        while let Some(state) = pending.pop() {
            if reached.insert(state) {
                pending.extend(targets.get(state).into_iter().flatten());
            }
        }
        for (index, state) in definition.states.iter().map(String::as_str).enumerate() {
            let path = format!("states[{index}]");
            if !reached.contains(state) {
                self.report(
                    Severity::Warning,
                    &path,
                    format!("state '{state}' is unreachable"),
                );
            } else if !(self.finals.is_empty()
                || self.finals.contains(state)
                || targets.contains_key(state))
            {
                self.report(
                    Severity::Warning,
                    &path,
                    format!("state '{state}' has no transitions but is not final"),
                );
            }
        }
    }
}
