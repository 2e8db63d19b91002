//! `PENDING snapshot client transaction primary age`: a SQL commit is in the way of a request.

/// The fields of the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The snapshot of the refused request.
    pub snapshot: u64,
    /// The SQL process that is committing.
    pub client: u64,
    /// The number of its transaction.
    pub transaction: u64,
    /// The store that decides the commit.
    pub primary: u16,
    /// How long the commit has been pending.
    pub age_ms: u64,
}

impl Pending {
    /// Parses the text that follows the code.
    pub fn parse(message: &str) -> Option<Pending> {
        let mut fields = message.split(' ');
        Some(Pending {
            snapshot: fields.next()?.parse().ok()?,
            client: fields.next()?.parse().ok()?,
            transaction: fields.next()?.parse().ok()?,
            primary: fields.next()?.parse().ok()?,
            age_ms: fields.next()?.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_is_required() {
        let expected = Pending {
            snapshot: 1,
            client: 2,
            transaction: 3,
            primary: 4,
            age_ms: 5,
        };
        assert_eq!(Pending::parse("1 2 3 4 5"), Some(expected));
        assert_eq!(Pending::parse("1 2 3 4"), None);
        assert_eq!(Pending::parse("1 2 x 4 5"), None);
    }
}
