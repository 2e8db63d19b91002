//! Substitutes for the macros whose definitions are outside the repository. Each declares the same
//! names as the real macro.

use proc_macro2::TokenStream;
use quote::quote;

/// Private modules that include the output of the protobuf compiler.
const PROTOBUF_FILES: [&str; 2] = ["gateway/src/grpc/store.rs", "gateway/src/store/pb.rs"];

/// The rules of the macro that `file` invokes as `path`.
pub(super) fn definition(path: &str, file: &str) -> Option<TokenStream> {
    match path {
        "thread_local" | "std::thread_local" | "tokio::task_local" => Some(quote! {
            (
                $(
                    $(#[$attribute:meta])* $vis:vis static $name:ident: $type:ty $(= $value:expr)?
                );* $(;)?
            ) => {
                $($(#[$attribute])* $vis static $name: LocalKey<$type> = LocalKey::new();)*
            }
        }),
        "openraft::declare_raft_types" => Some(quote! {
            ($(#[$attribute:meta])* $vis:vis $name:ident: $($types:tt)*) => {
                $(#[$attribute])* $vis struct $name {}
            }
        }),
        "include" | "tonic::include_proto" if PROTOBUF_FILES.contains(&file) => {
            Some(quote! { ($source:expr) => {} })
        }
        _ => None,
    }
}
