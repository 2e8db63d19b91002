//! Conformance tests that run the same `netio::Kernel` cases against every backend.
//!
//! Each case is written once against [`world::World`], which provides a backend and its clients.
//! Tests wait for a bounded number of iterations and never sleep.

mod cases;
mod disk;
mod files;
mod machine;
mod simulated;
mod sockets;
mod world;

/// Defines one test for each case. `$world` is `None` for a backend that is unavailable and has
/// reported the skip.
macro_rules! tests {
    ($world:expr; $($module:ident::$case:ident,)*) => {
        $(
            #[test]
            fn $case() {
                if let Some(world) = $world {
                    crate::$module::$case(world);
                }
            }
        )*
    };
}

macro_rules! suite {
    ($name:ident, $world:expr) => {
        mod $name {
            tests! {
                $world;
                cases::echoes_in_order,
                cases::large_pending_send_arrives_intact,
                cases::paused_connections_apply_backpressure,
                cases::close_returns_the_pending_buffer,
                cases::close_disconnects_peer_and_invalidates_id,
                cases::half_closed_peers_get_their_reply,
                cases::many_connections,
                cases::empty_pool_stops_receiving_until_release,
                cases::one_busy_connection_does_not_grow_the_pool,
                cases::wakes_arrive,
                cases::peer_disconnect_ends_connection_and_fails_sends,
                cases::stops_listening_and_keeps_connections,
                cases::events_per_iteration_are_bounded,
                files::written_data_is_read_back,
                files::create_is_exclusive_and_file_persists,
                files::mkdir_list_rename_and_unlink,
                files::failures_name_step_and_file,
                files::lock_is_held_until_backend_is_dropped,
                files::close_invalidates_handle_but_finishes_requests,
                files::concurrent_requests_each_complete_once,
            }
        }
    };
}

suite!(uring, crate::machine::uring());
suite!(uring_oneshot, crate::machine::uring_plain());
suite!(epoll, Some(crate::machine::epoll()));
suite!(sim_seed_1, Some(crate::simulated::simulated(1)));
suite!(sim_seed_2, Some(crate::simulated::simulated(2)));
