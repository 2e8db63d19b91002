//! `ts_rewrite` and `querytree`.

use std::cmp::Ordering;

use super::{Operator, Query, Term};
use crate::Result;
use crate::hash::legacy_crc32;

/// A query in which nested `&` or `|` are one node with sorted operands. The order is PostgreSQL's,
/// because it shows in the result: from right to left, operators first, and words by their CRC.
#[derive(Clone)]
enum Node {
    Term(Term),
    /// `None` is `!`.
    Operation(Option<Operator>, Vec<Node>),
    /// The substitute, which is not searched again.
    Replaced(Box<Node>),
}

impl Query {
    /// Replaces each occurrence of `target`, also among the operands of a longer `&` or `|`.
    pub(crate) fn rewritten(self, target: Self, substitute: Self) -> Result<Self> {
        let (Some(node), Some(target)) = (Node::of(self.clone(), true), Node::of(target, true))
        else {
            return Ok(self);
        };
        let substitute = Node::of(substitute, false).map(|node| Node::Replaced(node.into()));
        let mut budget = super::query::NODES_MAX;
        let rewritten = node.rewritten(&target, substitute.as_ref(), &mut budget)?;
        rewritten.map_or(Self::Empty, Node::into_query).cleaned()
    }

    /// The part that an index can search for, which has no negation.
    pub(crate) fn indexable(self) -> Option<Self> {
        match self {
            Self::Not(_) => None,
            Self::Binary(operator, operands) => match (operands.map(Self::indexable), operator) {
                ([Some(left), Some(right)], _) => {
                    Some(Self::Binary(operator, [left, right].into()))
                }
                (_, Operator::Or) => None,
                ([left, right], _) => left.or(right),
            },
            _ => Some(self),
        }
    }
}

impl Node {
    fn of(query: Query, is_normalized: bool) -> Option<Self> {
        let (operator, operands) = match query {
            Query::Empty => return None,
            Query::Term(term) => return Some(Self::Term(term)),
            Query::Not(operand) => (None, vec![*operand]),
            Query::Binary(operator, operands) => (Some(operator), Vec::from(*operands)),
        };
        let is_flattened = is_normalized && matches!(operator, Some(Operator::And | Operator::Or));
        let mut children = Vec::new();
        for operand in operands.into_iter().rev() {
            match Self::of(operand, is_normalized)? {
                Self::Operation(own, inner) if is_flattened && own == operator => {
                    children.extend(inner)
                }
                child => children.push(child),
            }
        }
        if is_flattened {
            children.sort_by(Self::order);
        }
        Some(Self::Operation(operator, children))
    }

    fn order(&self, other: &Self) -> Ordering {
        let rank = |operator: &Option<Operator>| match operator {
            None => (0, 0),
            Some(Operator::And) => (1, 0),
            Some(Operator::Or) => (2, 0),
            Some(Operator::Phrase(distance)) => (3, *distance),
        };
        match (self, other) {
            (Self::Replaced(inner), _) => inner.order(other),
            (_, Self::Replaced(inner)) => self.order(inner),
            (Self::Term(a), Self::Term(b)) => {
                let checksum = |term: &Term| legacy_crc32(term.word.as_bytes()) as i32;
                checksum(b)
                    .cmp(&checksum(a))
                    .then_with(|| a.word.cmp(&b.word))
            }
            (Self::Term(_), _) => Ordering::Greater,
            (_, Self::Term(_)) => Ordering::Less,
            (Self::Operation(a, left), Self::Operation(b, right)) => {
                let mut pairs = left.iter().zip(right).map(|(a, b)| a.order(b));
                (rank(b), right.len())
                    .cmp(&(rank(a), left.len()))
                    .then_with(|| pairs.find(|order| order.is_ne()).unwrap_or(Ordering::Equal))
            }
        }
    }

    /// Sorts all operands, also inside a substitute, but does not flatten them.
    fn sort(&mut self) {
        match self {
            Self::Term(_) => {}
            Self::Replaced(inner) => inner.sort(),
            Self::Operation(operator, children) => {
                children.iter_mut().for_each(Self::sort);
                if !matches!(operator, Some(Operator::Phrase(_))) {
                    children.sort_by(Self::order);
                }
            }
        }
    }

    fn size(&self) -> usize {
        match self {
            Self::Term(_) => 1,
            Self::Operation(_, children) => 1 + children.iter().map(Self::size).sum::<usize>(),
            Self::Replaced(inner) => inner.size(),
        }
    }

    /// `budget` is the number of nodes that copies of the substitute may still have.
    fn rewritten(
        self,
        target: &Self,
        substitute: Option<&Self>,
        budget: &mut usize,
    ) -> Result<Option<Self>> {
        let mut copy = || {
            let size = substitute.map_or(0, Self::size);
            super::query::check_nodes(super::query::NODES_MAX - *budget + size)?;
            *budget -= size;
            Ok(substitute.cloned())
        };
        let (operator, mut children) = match self {
            Self::Replaced(_) => return Ok(Some(self)),
            _ if self.order(target).is_eq() => return copy(),
            Self::Term(_) => return Ok(Some(self)),
            Self::Operation(operator, children) => (operator, children),
        };
        if let Self::Operation(wanted_operator, wanted) = target
            && operator == *wanted_operator
            && wanted.len() < children.len()
        {
            let mut missing = wanted.iter().peekable();
            let mut others = children.clone();
            others.retain(|child| missing.next_if(|next| child.order(next).is_eq()).is_none());
            if missing.peek().is_none() {
                children = others;
                children.extend(copy()?);
                children.iter_mut().for_each(Self::sort);
                children.sort_by(Self::order);
            }
        }
        let children = children
            .into_iter()
            .map(|child| child.rewritten(target, substitute, budget));
        let mut children: Vec<_> = children
            .filter_map(Result::transpose)
            .collect::<Result<_>>()?;
        Ok(match (operator, children.len()) {
            (_, 0) | (Some(_), 1) => children.pop(),
            _ => Some(Self::Operation(operator, children)),
        })
    }

    fn into_query(self) -> Query {
        let (operator, mut children) = match self {
            Self::Term(term) => return Query::Term(term),
            Self::Replaced(inner) => return inner.into_query(),
            Self::Operation(operator, children) => (operator, children),
        };
        // PostgreSQL pairs the first two operands, and then adds the others from the last.
        if let Some(others) = children.get_mut(2..) {
            others.reverse();
        }
        let mut operands = children.into_iter().map(Self::into_query);
        let combined = match operator {
            None => operands.next().map(|operand| Query::Not(operand.into())),
            Some(operator) => {
                operands.reduce(|right, left| Query::Binary(operator, [left, right].into()))
            }
        };
        combined.unwrap_or(Query::Empty)
    }
}
