//! The names of the groups of a sharded cluster.

const NAME_BYTES_MAX: usize = 63;

/// The name of a first group that was started without `--group`.
pub const DEFAULT_NAME: &str = "main";

/// Names also appear in paths, so they are restricted.
///
/// # Errors
/// If `name` is not a valid group name.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_valid = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        && name.len() <= NAME_BYTES_MAX;
    if is_valid && name.starts_with(char::is_alphanumeric) {
        return Ok(());
    }
    Err(format!(
        "a group name has 1 to {NAME_BYTES_MAX} letters, digits, '-' or '_', and starts with a \
         letter or digit"
    ))
}
