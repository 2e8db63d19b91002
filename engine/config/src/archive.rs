//! The options of continuous WAL archiving.

use crate::ConfigError;
use crate::settings::parse_bytes;
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

/// The default archiving interval.
const EVERY_S: u32 = 60;

/// The default limit on WAL retained for the archive.
const KEPT_BYTES_MAX: u64 = 16 << 30;

/// The flags of a server that is archived.
#[derive(Args, Clone, Debug, Default)]
pub struct ArchiveOptions {
    /// Archive the WAL continuously for point-in-time recovery, to a directory, or an s3://, gs://
    /// or az:// address.
    #[arg(long = "archive", value_name = "STORE")]
    pub store: Option<String>,

    /// Archiving interval. More recent writes may be missing from the archive. Default: 60.
    #[arg(
        long = "archive-every-s",
        value_name = "SECONDS",
        value_parser = clap::value_parser!(u32).range(1..=86_400)
    )]
    pub every_s: Option<u32>,

    /// Maximum WAL retained while the archive is unreachable. Exceeding it leaves a gap in the
    /// archive.
    /// Default: 16gb.
    #[arg(long = "archive-kept-bytes", value_name = "BYTES")]
    pub kept_bytes: Option<String>,
}

/// The archive's source, destination and interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// The data directory.
    pub dir: PathBuf,
    /// The store's address.
    pub store: String,
    /// The archiving interval.
    pub every: Duration,
    /// The limit on WAL retained for the archive.
    pub kept_bytes_max: u64,
}

impl ArchiveOptions {
    /// Builds the configuration for the data directory `dir`; `None` without `--archive`.
    ///
    /// # Errors
    /// If there is no data directory, or another archive flag is given without `--archive`.
    pub fn into_config(self, dir: Option<PathBuf>) -> Result<Option<ArchiveConfig>, ConfigError> {
        let ArchiveOptions {
            store,
            every_s,
            kept_bytes,
        } = self;
        let Some(store) = store else {
            let alone = every_s.is_some() || kept_bytes.is_some();
            return if alone {
                Err(ConfigError::Conflict(
                    "--archive-every-s and --archive-kept-bytes need --archive".into(),
                ))
            } else {
                Ok(None)
            };
        };
        let dir = dir.ok_or_else(|| {
            ConfigError::Conflict(
                "--archive requires a data directory; start the server with --dir".into(),
            )
        })?;
        let kept_bytes_max = kept_bytes.map_or(Ok(KEPT_BYTES_MAX), |text| parse_bytes(&text));
        let kept_bytes_max =
            kept_bytes_max.map_err(|why| ConfigError::syntax("--archive-kept-bytes", why))?;
        Ok(Some(ArchiveConfig {
            dir,
            store,
            every: Duration::from_secs(every_s.unwrap_or(EVERY_S).into()),
            kept_bytes_max,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(
        store: Option<&str>,
        kept_bytes: Option<&str>,
        dir: Option<&str>,
    ) -> Result<Option<ArchiveConfig>, String> {
        let options = ArchiveOptions {
            store: store.map(Into::into),
            every_s: None,
            kept_bytes: kept_bytes.map(Into::into),
        };
        options
            .into_config(dir.map(Into::into))
            .map_err(|unusable| unusable.to_string())
    }

    #[test]
    fn archive_flags_are_validated() {
        assert_eq!(config(None, None, None), Ok(None));
        assert!(
            config(None, Some("1gb"), Some("/d"))
                .unwrap_err()
                .contains("need --archive")
        );
        assert!(
            config(Some("/a"), None, None)
                .unwrap_err()
                .contains("--dir")
        );
        assert!(
            config(Some("/a"), Some("much"), Some("/d"))
                .unwrap_err()
                .contains("--archive-kept-bytes")
        );
        let whole = config(Some("/a"), Some("1gb"), Some("/d"))
            .unwrap()
            .unwrap();
        assert_eq!(
            (whole.every, whole.kept_bytes_max),
            (Duration::from_secs(60), 1 << 30)
        );
    }
}
