//! A core's listening sockets: the addresses shared by all cores, and its per-core cluster port.
//!
//! When `CONFIG SET` changes `port` or `bind`, all cores open the new listeners before any closes
//! an old one, so a failure changes nothing. Connections outlive their listener.

use crate::exec::context::WorkerContext;
use crate::net::connection::Modes;
use crate::net::hot_restart::AcceptState;
use base::slot_map::CoreId;
use config::settings::Settings;
use netio::{Kernel, Listen, ListenError, ListenerId, inherited_listeners};

/// A socket at which this core accepts clients.
struct Listener {
    id: ListenerId,
    at: Listen,
    /// The initial modes of accepted connections.
    modes: Modes,
}

/// The listening sockets of one core.
pub(crate) struct Listeners {
    open: Vec<Listener>,
    state: AcceptState,
    is_stopped: bool,
}

impl Listeners {
    pub(crate) fn new(settings: &Settings) -> Listeners {
        Listeners {
            open: Vec::new(),
            state: if settings.stands_aside {
                AcceptState::GatewayOnly
            } else {
                AcceptState::Open
            },
            is_stopped: false,
        }
    }

    /// How far this core is in taking over from a previous process.
    pub(super) fn state(&self) -> AcceptState {
        self.state
    }

    pub(super) fn set_state(&mut self, state: AcceptState) {
        self.state = state;
    }

    /// Stops accepting connections for good.
    pub(crate) fn stop(&mut self, kernel: &mut impl Kernel) {
        kernel.stop_listening();
        self.is_stopped = true;
    }

    /// Opens the additional listeners that `settings` need. On failure, closes those it just
    /// opened.
    pub(crate) fn open_all<K: Kernel>(
        &mut self,
        cx: &mut WorkerContext<'_, K>,
        settings: &Settings,
    ) -> Result<(), ListenError> {
        if self.is_stopped {
            return Ok(());
        }
        let known = self.open.len();
        for (at, modes) in self.wanted(cx.id, settings) {
            if self.open.iter().any(|listener| listener.at == at) {
                continue;
            }
            if let Err(error) = self.open_listener(cx, at, modes) {
                self.open
                    .drain(known..)
                    .for_each(|listener| cx.kernel.close_listener(listener.id));
                return Err(error);
            }
        }
        Ok(())
    }

    fn open_listener<K: Kernel>(
        &mut self,
        cx: &mut WorkerContext<'_, K>,
        at: Listen,
        modes: Modes,
    ) -> Result<(), ListenError> {
        let id = cx.kernel.listen(&at)?;
        self.open.push(Listener { id, at, modes });
        Ok(())
    }

    /// Makes the listeners match the current settings. New ones are already open, unless a
    /// concurrent `CONFIG SET` interfered.
    pub(crate) fn sync<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) {
        let settings = cx.executor.settings.clone();
        if let Err(error) = self.open_all(cx, &settings) {
            // Keep the old listeners rather than have none.
            return tracing::error!(core = cx.id.0, "{error}");
        }
        self.close_unwanted(cx);
    }

    /// Closes the listeners that the current settings do not name.
    pub(crate) fn close_unwanted<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) {
        let wanted = self.wanted(cx.id, &cx.executor.settings);
        self.open.retain(|listener| {
            let is_wanted = wanted.iter().any(|(at, _)| *at == listener.at);
            if !is_wanted {
                cx.kernel.close_listener(listener.id);
            }
            is_wanted
        });
    }

    fn wanted(&self, core: CoreId, settings: &Settings) -> Vec<(Listen, Modes)> {
        let mode = |mode, is_on| {
            let mut modes = Modes::default();
            modes.set(mode, is_on);
            modes
        };
        let shared = settings.listens.iter().map(|at| {
            (
                at.clone(),
                mode(Modes::UNIX, matches!(at, Listen::Unix { .. })),
            )
        });
        let plain = settings.listens.iter().filter_map(|at| {
            if let Listen::Tcp(addr) = at {
                Some(*addr)
            } else {
                None
            }
        });
        let addrs: Vec<_> = if settings.has_plain_port() {
            plain.collect()
        } else {
            settings.tls_addresses().collect()
        };
        let own = settings.cluster_port_first.into_iter().flat_map(|first| {
            let port = first + core.0;
            addrs.iter().map(move |base| {
                let mut addr = *base;
                addr.set_port(port);
                (Listen::Tcp(addr), mode(Modes::CLUSTER_PORT, true))
            })
        });
        let tls = settings
            .tls_addresses()
            .map(|addr| (Listen::Tcp(addr), mode(Modes::TLS, true)));
        let gateway = settings
            .door
            .iter()
            .flat_map(|gateway| [gateway.socket.clone(), gateway.core_socket(core.0)]);
        let gateway =
            gateway.map(|path| (Listen::Unix { path, mode: None }, mode(Modes::DOOR, true)));
        if self.state == AcceptState::GatewayOnly {
            return gateway.collect();
        }
        let mut memcached_modes = mode(Modes::TLS, settings.memcached.uses_tls);
        memcached_modes.set(Modes::MEMCACHED, true);
        let memcached = settings.memcached_addresses().into_iter();
        let memcached = memcached.map(|addr| (Listen::Tcp(addr), memcached_modes));
        let clients = shared.chain(own).chain(tls).chain(memcached);
        clients.chain(gateway).collect()
    }

    /// The initial connection modes for a listener; `None` if it was closed.
    pub(crate) fn modes_from(&self, id: ListenerId) -> Option<Modes> {
        self.open
            .iter()
            .find(|listener| listener.id == id)
            .map(|listener| listener.modes)
    }

    /// The bound port that all cores share.
    pub(crate) fn main_port(&self, kernel: &impl Kernel) -> Option<u16> {
        let shared = self.open.iter().filter(|listener| {
            let others = [Modes::CLUSTER_PORT, Modes::DOOR, Modes::MEMCACHED];
            !others.iter().any(|mode| listener.modes.has(*mode))
        });
        shared
            .filter_map(|listener| kernel.listener_addr(listener.id))
            .map(|addr| addr.port())
            .next()
    }
    /// Adopts the surplus listeners of an old server that had more cores, since clients may be
    /// queued on any of them.
    pub(crate) fn open_inherited<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) {
        let settings = cx.executor.settings.clone();
        for (at, modes) in self.wanted(cx.id, &settings) {
            while inherited_listeners::is_left(&at) {
                if let Err(error) = self.open_listener(cx, at.clone(), modes) {
                    tracing::error!("{error}");
                }
            }
        }
        inherited_listeners::refuse_rest();
    }
}
