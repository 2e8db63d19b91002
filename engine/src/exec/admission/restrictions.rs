//! Which requests must pass [`Core::admit`], as one word for the fast path.

use crate::net::connection::{Connection, Modes};
use crate::runtime::core::Core;
use auth::audit::is_audited_command;
use config::settings::Settings;
use netio::Kernel;
use shards::acl::by_number;
use shards::command::{COMMANDS_BY_NUMBER, Flags, keys_of};
use wire::Args;

/// The restrictions on one connection's requests. They hold until it runs a command on the general
/// path.
#[derive(Clone, Copy)]
pub(crate) struct Restrictions(u8);

impl Restrictions {
    /// Every request.
    const ALL: u8 = 1;
    /// Requests that write or propagate.
    const WRITES: u8 = 1 << 1;
    /// Requests that the user's ACL may deny.
    const ACL: u8 = 1 << 2;
    /// Commands for the audit log.
    const AUDITED_COMMANDS: u8 = 1 << 3;
    /// Keys for the access log.
    const AUDITED_KEYS: u8 = 1 << 4;
    /// Every request, except those that this replica receives from its primary.
    const CLIENTS: u8 = 1 << 5;

    /// Turns the [server's restrictions](Core::restrictions) into those of a connection.
    #[inline]
    pub(crate) fn of(self, conn: &Connection) -> Restrictions {
        if !conn.authenticated || conn.modes.has(Modes::PER_REQUEST) {
            return Restrictions(Self::ALL);
        }
        let mut bits = self.0;
        if conn.modes.has(Modes::CHECKED) {
            bits |= Self::ACL;
        }
        if conn.modes.has(Modes::SOURCE) {
            bits &= !(Self::CLIENTS | Self::WRITES);
        }
        Restrictions(bits)
    }

    /// Whether a single-shard request must take the general path.
    #[inline]
    pub(crate) fn apply_to<'a>(
        self,
        conn: &Connection,
        number: u16,
        args: impl FnOnce() -> Args<'a>,
        settings: &Settings,
    ) -> bool {
        self.0 != 0 && self.match_request(conn, number, args(), settings)
    }

    #[inline(never)]
    fn match_request(
        self,
        conn: &Connection,
        number: u16,
        args: Args<'_>,
        settings: &Settings,
    ) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(number)];
        let has = |bit: u8| self.0 & bit != 0;
        let may_access_audited_key = || {
            let mut keys = keys_of(command, args);
            keys.len() == 0
                || command.flags.has(Flags::TOUCHES_ARBITRARY_KEYS)
                || keys.any(|index| settings.access_prefixes.cover(args.get(index)))
        };
        has(Self::ALL | Self::CLIENTS)
            || (has(Self::WRITES) && command.flags.has_any(Flags::WRITE | Flags::MAY_REPLICATE))
            // The general path records a denial, and resolves namespace names.
            || (has(Self::ACL) && conn.check(number, args, conn.db, &by_number).is_err())
            || (
                has(Self::AUDITED_COMMANDS)
                    && is_audited_command(number)
                    && keys_of(command, args).len() == 0
            )
            || (has(Self::AUDITED_KEYS) && may_access_audited_key())
    }
}

impl<K: Kernel> Core<K> {
    /// Every state in which [`Core::admit`] can stop a single-shard request must show here or in
    /// [`Restrictions::of`]. Only partitions that are not served do not: the parser changes the
    /// route of their requests.
    ///
    /// Other cores change some of these states without a message, so the word is computed for each
    /// run of a connection's input. Without `may_write`, it omits the states that only stop writes.
    #[inline]
    pub(crate) fn restrictions(&self, may_write: bool) -> Restrictions {
        let bit = |bit: u8, is_set: bool| if is_set { bit } else { 0 };
        let pause = self.clients.pause();
        let checks_all = self.is_loading()
            || self.transfer.is_busy()
            || self.shared.busy_scripts.is_held()
            || self.monitors.is_active();
        let checks_clients =
            self.read_restriction().is_some() || pause.is_some_and(|pause| !pause.writes_only);
        let checks_writes =
            may_write && (pause.is_some() || self.is_read_only() || self.write_error().is_some());
        Restrictions(
            bit(Restrictions::ALL, checks_all)
                | bit(Restrictions::CLIENTS, checks_clients)
                | bit(Restrictions::WRITES, checks_writes)
                | bit(Restrictions::AUDITED_COMMANDS, self.shared.audit.is_on())
                | bit(Restrictions::AUDITED_KEYS, self.shared.accesses.is_on()),
        )
    }
}
