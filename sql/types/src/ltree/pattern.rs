//! `lquery`: a pattern for a whole path.

use std::fmt;

use super::{LEVELS_MAX, Word, check_levels, syntax_error};
use crate::env::Progress;
use crate::error::ensure;
use crate::{Env, Result, Type};

pub(crate) struct Pattern(Vec<Level>);

struct Level {
    /// The alternatives. `*` has none.
    words: Vec<Word>,
    is_negated: bool,
    /// The least and the greatest number of labels, if they are written.
    count: Option<[usize; 2]>,
}

fn eat(rest: &mut &str, symbol: char) -> bool {
    rest.strip_prefix(symbol).map(|tail| *rest = tail).is_some()
}

impl Pattern {
    pub(crate) fn parse(mut rest: &str) -> Result<Self> {
        let mut levels = Vec::new();
        while levels.is_empty() || eat(&mut rest, '.') {
            levels.push(Level::take(&mut rest)?);
            check_levels(levels.len())?;
        }
        if !rest.is_empty() {
            return Err(syntax_error(Type::Lquery, rest));
        }
        Ok(Self(levels))
    }

    pub(crate) fn matches(&self, labels: &[&str], env: &dyn Env) -> Result<bool> {
        let mut progress = Progress::new(env);
        // Whether the levels so far can end before each label.
        let mut can_end = vec![false; labels.len() + 1];
        can_end[0] = true;
        for level in &self.0 {
            let [least, most] = level.bounds();
            let mut next = vec![false; can_end.len()];
            for start in (0..can_end.len()).filter(|start| can_end[*start]) {
                let run = labels[start..]
                    .iter()
                    .take(most)
                    .take_while(|label| level.accepts(label));
                for length in 0..=run.count() {
                    progress.step()?;
                    next[start + length] |= length >= least;
                }
            }
            can_end = next;
        }
        Ok(can_end[labels.len()])
    }

    /// The labels with which every matching path starts.
    pub(crate) fn fixed_prefix(&self) -> String {
        let labels = self.0.iter().map_while(|level| match &level.words[..] {
            [word] if !level.is_negated && level.count.is_none() => {
                Some(word.to_string()).filter(|written| *written == word.text)
            }
            _ => None,
        });
        Vec::from_iter(labels).join(".")
    }
}

impl Level {
    fn take(rest: &mut &str) -> Result<Self> {
        let mut words = Vec::new();
        let is_any = eat(rest, '*');
        let is_negated = !is_any && eat(rest, '!');
        while !is_any && (words.is_empty() || eat(rest, '|')) {
            words.push(Word::take(rest, Type::Lquery)?);
        }
        let count = eat(rest, '{').then(|| take_count(rest)).transpose()?;
        Ok(Self {
            words,
            is_negated,
            count,
        })
    }

    fn bounds(&self) -> [usize; 2] {
        self.count.unwrap_or(if self.words.is_empty() {
            [0, LEVELS_MAX]
        } else {
            [1, 1]
        })
    }

    fn accepts(&self, label: &str) -> bool {
        self.words.is_empty()
            || self.words.iter().any(|word| word.matches(label)) != self.is_negated
    }
}

fn take_count(rest: &mut &str) -> Result<[usize; 2]> {
    let (inner, tail) = rest
        .split_once('}')
        .filter(|(inner, _)| !inner.is_empty())
        .ok_or_else(|| syntax_error(Type::Lquery, ""))?;
    *rest = tail;
    let number = |digits: &str, default: usize| {
        if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(syntax_error(Type::Lquery, digits));
        }
        let number = if digits.is_empty() {
            default
        } else {
            digits.parse().unwrap_or(usize::MAX)
        };
        check_levels(number).map(|()| number)
    };
    let (least, most) = inner.split_once(',').unwrap_or((inner, inner));
    let least = number(least, 0)?;
    let most = number(most, LEVELS_MAX)?;
    ensure!(
        least <= most,
        SYNTAX_ERROR,
        "lquery syntax error: low limit ({least}) is greater than high limit ({most})"
    );
    Ok([least, most])
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(Level::to_string)).join("."))
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let words = Vec::from_iter(self.words.iter().map(Word::to_string)).join("|");
        let negation = if self.is_negated { "!" } else { "" };
        write!(
            f,
            "{negation}{}",
            if words.is_empty() { "*" } else { &words }
        )?;
        match self.count {
            None => Ok(()),
            Some([0, LEVELS_MAX]) if words.is_empty() => Ok(()),
            Some([least, most]) if least == most => write!(f, "{{{least}}}"),
            Some([0, LEVELS_MAX]) => f.write_str("{,}"),
            Some([0, most]) => write!(f, "{{,{most}}}"),
            Some([least, LEVELS_MAX]) => write!(f, "{{{least},}}"),
            Some([least, most]) => write!(f, "{{{least},{most}}}"),
        }
    }
}
