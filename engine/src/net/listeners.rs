//! Where a core listens: at the addresses that every core shares, and at a port of its own where cores show themselves as cluster nodes.
//!
//! `CONFIG SET` of `port` or `bind` moves a server that runs. What is new is opened on every core before anything is closed on one, so that
//! an address which cannot be had leaves everything as it was. Connections outlive the listener that they came through.

use crate::config::settings::Settings;
use crate::net::connection::Modes;
use crate::net::hot_restart::AcceptState;
use crate::runtime::core::{Core, Stop};
use netio::{Kernel, Listen, ListenError, ListenerId};

/// A socket at which this core accepts clients.
pub(crate) struct Listener {
    id: ListenerId,
    at: Listen,
    /// What it makes of a client.
    modes: Modes,
}

impl<K: Kernel> Core<K> {
    /// Listens wherever the settings say.
    pub fn listen(&mut self) -> Result<(), ListenError> {
        let settings = self.executor.settings.clone();
        self.open_listeners(&settings)
    }

    /// Listens wherever these settings say, and still where it did; or only where it did, if that is not possible.
    pub(crate) fn open_listeners(&mut self, settings: &Settings) -> Result<(), ListenError> {
        if self.stop != Stop::Running {
            return Ok(());
        }
        let known = self.listeners.len();
        for (at, modes) in self.wanted_listeners(settings) {
            if self.listeners.iter().any(|listener| listener.at == at) {
                continue;
            }
            if let Err(error) = self.open_listener(at, modes) {
                self.listeners.drain(known..).for_each(|listener| self.kernel.close_listener(listener.id));
                return Err(error);
            }
        }
        Ok(())
    }

    pub(crate) fn open_listener(&mut self, at: Listen, modes: Modes) -> Result<(), ListenError> {
        let id = self.kernel.listen(&at)?;
        self.listeners.push(Listener { id, at, modes });
        Ok(())
    }

    /// Listens where the settings in force say, and nowhere else. What is new among them is open already, unless somebody else moved the
    /// server at the same time.
    pub(crate) fn sync_listeners(&mut self) {
        let settings = self.executor.settings.clone();
        if let Err(error) = self.open_listeners(&settings) {
            // Better to listen where nobody asked for than nowhere.
            return tracing::error!(core = self.id.0, "{error}");
        }
        self.close_listeners_left();
    }

    /// Listens only where the settings say.
    pub(crate) fn close_listeners_left(&mut self) {
        let wanted = self.wanted_listeners(&self.executor.settings);
        let Core { kernel, listeners, .. } = self;
        listeners.retain(|listener| {
            let is_wanted = wanted.iter().any(|(at, _)| *at == listener.at);
            if !is_wanted {
                kernel.close_listener(listener.id);
            }
            is_wanted
        });
    }

    pub(crate) fn wanted_listeners(&self, settings: &Settings) -> Vec<(Listen, Modes)> {
        let mode = |mode, is_on| {
            let mut modes = Modes::default();
            modes.set(mode, is_on);
            modes
        };
        let shared = settings.listens.iter().map(|at| (at.clone(), mode(Modes::UNIX, matches!(at, Listen::Unix { .. }))));
        let plain = settings.listens.iter().filter_map(|at| if let Listen::Tcp(addr) = at { Some(*addr) } else { None });
        let faces: Vec<_> = if settings.has_plain_port() { plain.collect() } else { settings.tls_addresses().collect() };
        let own = settings.cluster_port_first.into_iter().flat_map(|first| {
            let port = first + self.id.0;
            faces.iter().map(move |face| {
                let mut addr = *face;
                addr.set_port(port);
                (Listen::Tcp(addr), mode(Modes::CLUSTER_PORT, true))
            })
        });
        let sealed = settings.tls_addresses().map(|addr| (Listen::Tcp(addr), mode(Modes::TLS, true)));
        let door = settings.door.iter().map(|door| (Listen::Unix { path: door.socket.clone(), mode: None }, mode(Modes::DOOR, true)));
        if self.entrance == AcceptState::Aside {
            return door.collect();
        }
        shared.chain(own).chain(sealed).chain(door).collect()
    }

    /// What a listener makes of a client; none if it was closed.
    pub(crate) fn modes_from(&self, id: ListenerId) -> Option<Modes> {
        self.listeners.iter().find(|listener| listener.id == id).map(|listener| listener.modes)
    }

    /// The port that every core shares, as it really is.
    pub(crate) fn main_port(&self) -> Option<u16> {
        let shared = self.listeners.iter().filter(|listener| !listener.modes.has(Modes::CLUSTER_PORT) && !listener.modes.has(Modes::DOOR));
        shared.filter_map(|listener| self.kernel.listener_addr(listener.id)).map(|addr| addr.port()).next()
    }
}
