//! Where a core listens: at the addresses that every core shares, and at a port of its own where cores show themselves as cluster nodes.
//!
//! `CONFIG SET` of `port` or `bind` moves a server that runs. What is new is opened on every core before anything is closed on one, so that
//! an address which cannot be had leaves everything as it was. Connections outlive the listener that they came through.

use crate::config::settings::Settings;
use crate::exec::context::WorkerContext;
use crate::mesh::slot_map::CoreId;
use crate::net::connection::Modes;
use crate::net::hot_restart::AcceptState;
use netio::{Kernel, Listen, ListenError, ListenerId, inherited_listeners};

/// A socket at which this core accepts clients.
struct Listener {
    id: ListenerId,
    at: Listen,
    /// What it makes of a client.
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
        Listeners { open: Vec::new(), state: if settings.stands_aside { AcceptState::Aside } else { AcceptState::Open }, is_stopped: false }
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

    /// Listens wherever these settings say, and still where it did; or only where it did, if that is not possible.
    pub(crate) fn open_all<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>, settings: &Settings) -> Result<(), ListenError> {
        if self.is_stopped {
            return Ok(());
        }
        let known = self.open.len();
        for (at, modes) in self.wanted(cx.id, settings) {
            if self.open.iter().any(|listener| listener.at == at) {
                continue;
            }
            if let Err(error) = self.open_listener(cx, at, modes) {
                self.open.drain(known..).for_each(|listener| cx.kernel.close_listener(listener.id));
                return Err(error);
            }
        }
        Ok(())
    }

    fn open_listener<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>, at: Listen, modes: Modes) -> Result<(), ListenError> {
        let id = cx.kernel.listen(&at)?;
        self.open.push(Listener { id, at, modes });
        Ok(())
    }

    /// Listens where the settings in force say, and nowhere else. What is new among them is open already, unless somebody else moved the
    /// server at the same time.
    pub(crate) fn sync<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) {
        let settings = cx.executor.settings.clone();
        if let Err(error) = self.open_all(cx, &settings) {
            // Better to listen where nobody asked for than nowhere.
            return tracing::error!(core = cx.id.0, "{error}");
        }
        self.close_unwanted(cx);
    }

    /// Listens only where the settings say.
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
        let shared = settings.listens.iter().map(|at| (at.clone(), mode(Modes::UNIX, matches!(at, Listen::Unix { .. }))));
        let plain = settings.listens.iter().filter_map(|at| if let Listen::Tcp(addr) = at { Some(*addr) } else { None });
        let faces: Vec<_> = if settings.has_plain_port() { plain.collect() } else { settings.tls_addresses().collect() };
        let own = settings.cluster_port_first.into_iter().flat_map(|first| {
            let port = first + core.0;
            faces.iter().map(move |face| {
                let mut addr = *face;
                addr.set_port(port);
                (Listen::Tcp(addr), mode(Modes::CLUSTER_PORT, true))
            })
        });
        let sealed = settings.tls_addresses().map(|addr| (Listen::Tcp(addr), mode(Modes::TLS, true)));
        let door = settings.door.iter().map(|door| (Listen::Unix { path: door.socket.clone(), mode: None }, mode(Modes::DOOR, true)));
        if self.state == AcceptState::Aside {
            return door.collect();
        }
        shared.chain(own).chain(sealed).chain(door).collect()
    }

    /// What a listener makes of a client; none if it was closed.
    pub(crate) fn modes_from(&self, id: ListenerId) -> Option<Modes> {
        self.open.iter().find(|listener| listener.id == id).map(|listener| listener.modes)
    }

    /// The port that every core shares, as it really is.
    pub(crate) fn main_port(&self, kernel: &impl Kernel) -> Option<u16> {
        let shared = self.open.iter().filter(|listener| !listener.modes.has(Modes::CLUSTER_PORT) && !listener.modes.has(Modes::DOOR));
        shared.filter_map(|listener| kernel.listener_addr(listener.id)).map(|addr| addr.port()).next()
    }
    /// The server before this one had more cores than this, and a listening socket for each: clients may wait in any.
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
