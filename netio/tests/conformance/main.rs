//! Conformance tests that run the same `netio::Kernel` cases against every backend.
//!
//! Each case is written once against [`world::World`], which provides a backend and its clients. Tests wait for a bounded number of
//! iterations and never sleep.

mod cases;
mod disk;
mod files;
mod machine;
mod simulated;
mod sockets;
mod world;

macro_rules! suite {
    ($name:ident, $world:expr) => {
        mod $name {
            use crate::{cases, files};

            #[test]
            fn echoes_in_order() {
                cases::echoes_in_order($world);
            }
            #[test]
            fn large_pending_send_arrives_intact() {
                cases::large_pending_send_arrives_intact($world);
            }
            #[test]
            fn paused_connections_apply_backpressure() {
                cases::paused_connections_apply_backpressure($world);
            }
            #[test]
            fn close_returns_the_pending_buffer() {
                cases::close_returns_the_pending_buffer($world);
            }
            #[test]
            fn close_disconnects_peer_and_invalidates_id() {
                cases::close_disconnects_peer_and_invalidates_id($world);
            }
            #[test]
            fn half_closed_peers_get_their_reply() {
                cases::half_closed_peers_get_their_reply($world);
            }
            #[test]
            fn many_connections() {
                cases::many_connections($world);
            }
            #[test]
            fn empty_pool_stops_receiving_until_release() {
                cases::empty_pool_stops_receiving_until_release($world);
            }
            #[test]
            fn wakes_arrive() {
                cases::wakes_arrive($world);
            }
            #[test]
            fn peer_disconnect_ends_connection_and_fails_sends() {
                cases::peer_disconnect_ends_connection_and_fails_sends($world);
            }
            #[test]
            fn stops_listening_and_keeps_connections() {
                cases::stops_listening_and_keeps_connections($world);
            }
            #[test]
            fn events_per_iteration_are_bounded() {
                cases::events_per_iteration_are_bounded($world);
            }
            #[test]
            fn written_data_is_read_back() {
                files::written_data_is_read_back($world);
            }
            #[test]
            fn create_is_exclusive_and_file_persists() {
                files::create_is_exclusive_and_file_persists($world);
            }
            #[test]
            fn mkdir_list_rename_and_unlink() {
                files::mkdir_list_rename_and_unlink($world);
            }
            #[test]
            fn failures_name_step_and_file() {
                files::failures_name_step_and_file($world);
            }
            #[test]
            fn lock_is_held_until_backend_is_dropped() {
                files::lock_is_held_until_backend_is_dropped($world);
            }
            #[test]
            fn close_invalidates_handle_but_finishes_requests() {
                files::close_invalidates_handle_but_finishes_requests($world);
            }
            #[test]
            fn concurrent_requests_each_complete_once() {
                files::concurrent_requests_each_complete_once($world);
            }
        }
    };
}

suite!(uring, crate::machine::uring());
suite!(uring_oneshot, crate::machine::uring_plain());
suite!(epoll, crate::machine::epoll());
suite!(sim_seed_1, crate::simulated::simulated(1));
suite!(sim_seed_2, crate::simulated::simulated(2));
