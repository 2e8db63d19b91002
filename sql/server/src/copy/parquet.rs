//! The Parquet format of COPY.
//!
//! The `parquet` crate writes files and decodes the values of a page. Metadata and page headers are
//! read here, because the crate allocates whatever sizes they claim, and a failed allocation would
//! end the process.

mod column;
mod input;
mod pages;
mod read;
mod schema;
mod thrift;
mod write;

pub(crate) use read::Reader;
pub(crate) use write::Writer;

use sql_types::{Error, sqlstate};

/// Parquet counts from 1970, and SQL values from 2000.
const EPOCH_DAYS: i32 = 10_957;
const DAY_MICROS: i64 = 86_400_000_000;
/// The most digits that fit in 16 bytes.
const DECIMAL_DIGITS_MAX: i32 = 38;

fn damaged(problem: impl std::fmt::Display) -> Error {
    Error::new(
        sqlstate::BAD_COPY_FILE_FORMAT,
        format!("invalid Parquet file: {problem}"),
    )
}

fn too_large(what: &str, bytes_max: usize) -> Error {
    Error::new(
        sqlstate::PROGRAM_LIMIT_EXCEEDED,
        format!("a Parquet {what} exceeds {} MiB", bytes_max >> 20),
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use sql_executor::Row;
    use sql_planner::OutputColumn;
    use sql_types::{Datum, DefaultEnv, Memory, Result, Type};

    use super::*;
    use crate::copy::{Direction, Layout};

    #[test]
    fn rows_survive_a_file_and_damage_is_reported() {
        let samples = [
            "int4=7",
            "text=word",
            "bool=t",
            "float8=0.5",
            "date=2020-02-29",
            "_text={a,NULL}",
            "_int8={}",
            "jsonb=[1]",
        ];
        let samples = samples.map(|sample| sample.split_once('=').unwrap());
        let columns =
            samples.map(|(name, _)| OutputColumn::new(0, name, Type::from_name(name).unwrap()));
        let row: Row = samples
            .iter()
            .zip(&columns)
            .map(|((_, text), own)| Datum::from_text(text, own.ty, &DefaultEnv).unwrap())
            .collect();
        let rows = vec![row.clone(), vec![Datum::Null; row.len()], row];
        let memory = Memory::new(16 << 20);
        let read = |file: &[u8]| -> Result<Vec<Row>> {
            let mut reader = Reader::new(
                &Layout::new(&columns, &Vec::new(), Direction::From)?,
                Arc::new(DefaultEnv),
                &memory,
            );
            reader.push(file)?;
            std::iter::from_fn(|| reader.next_row().transpose())
                .take(100)
                .collect()
        };
        for compression in ["none", "snappy", "zstd"] {
            let options = [("format", "parquet"), ("compression", compression)]
                .map(|(name, value)| (name.into(), vec![value.into()]));
            let layout = Layout::new(&columns, &options.to_vec(), Direction::To).unwrap();
            let mut writer = Writer::new(&layout, &memory).unwrap();
            let mut file = Vec::new();
            rows.iter()
                .for_each(|row| writer.write(row, &DefaultEnv, &mut file).unwrap());
            writer.finish(&mut file).unwrap();
            assert_eq!(read(&file).unwrap(), rows);
            let mut rng = StdRng::seed_from_u64(1);
            let failures = (0..1000).filter_map(|_| {
                let mut copy = file.clone();
                (0..rng.random_range(1..4))
                    .for_each(|_| copy[rng.random_range(0..file.len())] = rng.random());
                read(&copy)
                    .err()
                    .inspect(|error| assert_ne!(error.code, sqlstate::INTERNAL_ERROR, "{error}"))
            });
            assert!(failures.count() > 300);
            assert_eq!(memory.used(), 0);
        }
    }
}
