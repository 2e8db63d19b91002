//! Reads the rows of a Parquet file. Its metadata comes last, so the whole file is received first.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use sql_executor::Row;
use sql_types::{Budget, Env, Error, Memory, Result, Type};

use super::column::{self, Column};
use super::damaged;
use super::input::Input;
use super::pages::{PageMemory, Pages, RowGroup};
use super::schema::{Source, sources};
use super::thrift::Struct;
use crate::copy::Layout;

const MAGIC: &[u8] = b"PAR1";
const ENCRYPTED_MAGIC: &[u8] = b"PARE";

// The fields of `FileMetaData`, `RowGroup` and `ColumnChunk`.
const SCHEMA: usize = 2;
const FILE_ROW_COUNT: usize = 3;
const ROW_GROUPS: usize = 4;
const CHUNKS: usize = 1;
const ROW_COUNT: usize = 3;
const CHUNK_PATH: usize = 1;
const CHUNK_METADATA: usize = 3;

pub(crate) struct Reader {
    targets: Vec<(String, Type)>,
    ignores_extra_columns: bool,
    env: Arc<dyn Env>,
    memory: Memory,
    received: Input,
    /// Set once the first row is requested.
    file: Option<File>,
    /// The readers of the current row group.
    columns: Vec<Column>,
    rows_left: usize,
}

struct File {
    input: Arc<Input>,
    sources: Vec<Source>,
    /// The metadata of the unread row groups.
    row_groups: Bytes,
    /// The rows that those must have.
    rows_left: usize,
    _footer_memory: Budget,
}

impl File {
    fn new(
        input: Input,
        targets: &[(String, Type)],
        ignores_extra_columns: bool,
        memory: &Memory,
    ) -> Result<Self> {
        let truncated = || damaged("it is truncated, and has no footer");
        let mut budget = memory.budget();
        // The file ends with its footer, the footer's length and the magic bytes.
        let end = input.len().checked_sub(size_of::<u32>() + MAGIC.len());
        let end = end
            .filter(|end| *end >= MAGIC.len())
            .ok_or_else(truncated)?;
        let trailer = input.read(end..input.len(), &mut budget)?;
        let length = trailer.strip_suffix(MAGIC).and_then(<[u8]>::first_chunk);
        let length = u32::from_le_bytes(*length.ok_or_else(truncated)?);
        let start = end
            .checked_sub(length as usize)
            .filter(|start| *start >= MAGIC.len())
            .ok_or_else(|| damaged("its footer is longer than the file"))?;
        let footer = input.read(start..end, &mut budget)?;
        let metadata = Struct::read(&mut &footer[..])?;
        let sources = sources(metadata.list(SCHEMA), targets, ignores_extra_columns)?;
        let rows_left = metadata.number(FILE_ROW_COUNT)?;
        Ok(Self {
            sources,
            row_groups: footer.slice_ref(metadata.list(ROW_GROUPS)),
            rows_left,
            input: Arc::new(input),
            _footer_memory: budget,
        })
    }
}

impl Reader {
    pub(crate) fn new(layout: &Layout, env: Arc<dyn Env>, memory: &Memory) -> Self {
        let targets = layout
            .columns
            .iter()
            .map(|column| (column.name.clone(), column.ty))
            .collect();
        let received = Input::new(memory);
        let memory = memory.clone();
        Self {
            targets,
            ignores_extra_columns: layout.ignores_extra_columns,
            env,
            memory,
            received,
            file: None,
            columns: Vec::new(),
            rows_left: 0,
        }
    }

    pub(crate) fn push(&mut self, data: &[u8]) -> Result<()> {
        let is_start_checked = self.received.len() >= MAGIC.len();
        self.received.push(data, &self.memory)?;
        if is_start_checked || self.received.len() < MAGIC.len() {
            return Ok(());
        }
        match &self
            .received
            .read(0..MAGIC.len(), &mut self.memory.budget())?[..]
        {
            MAGIC => Ok(()),
            ENCRYPTED_MAGIC => Err(Error::unsupported("an encrypted Parquet file")),
            _ => Err(damaged("it does not start with \"PAR1\"")),
        }
    }

    /// Call it only after the whole file was pushed. An error names its column in `context`.
    pub(crate) fn next_row(&mut self) -> Result<Option<Row>> {
        let file = match &mut self.file {
            Some(file) => file,
            unread => unread.insert(File::new(
                std::mem::replace(&mut self.received, Input::new(&self.memory)),
                &self.targets,
                self.ignores_extra_columns,
                &self.memory,
            )?),
        };
        while self.rows_left == 0 {
            self.columns.clear();
            if file.row_groups.is_empty() {
                return if file.rows_left == 0 {
                    Ok(None)
                } else {
                    Err(damaged("it has fewer rows than its footer states"))
                };
            }
            self.env.check_interrupt()?;
            let mut rest = &file.row_groups[..];
            let metadata = Struct::read(&mut rest)?;
            self.rows_left = metadata.number(ROW_COUNT)?;
            file.rows_left = file
                .rows_left
                .checked_sub(self.rows_left)
                .ok_or_else(|| damaged("it has more rows than its footer states"))?;
            if self.rows_left > 0 {
                let group = RowGroup {
                    file: file.input.clone(),
                    decompressed_bytes: Arc::default(),
                    env: self.env.clone(),
                };
                self.columns =
                    open_columns(&group, metadata.list(CHUNKS), &file.sources, &self.memory)?;
            }
            file.row_groups.advance(file.row_groups.len() - rest.len());
        }
        self.rows_left -= 1;
        let mut row = Row::with_capacity(self.columns.len() + 1);
        let mut bytes = 0;
        for ((column, source), (name, _)) in self
            .columns
            .iter_mut()
            .zip(&file.sources)
            .zip(&self.targets)
        {
            row.push(
                column(source, &mut bytes, &*self.env)
                    .map_err(|error| error.with_context(format!("column {name}")))?,
            );
        }
        Ok(Some(row))
    }
}

fn open_columns(
    group: &RowGroup,
    mut chunks: &[u8],
    sources: &[Source],
    memory: &Memory,
) -> Result<Vec<Column>> {
    let mut in_file_order = Vec::from_iter(sources.iter().enumerate());
    in_file_order.sort_by_key(|(_, source)| source.position);
    let mut columns = Vec::new();
    let mut position = 0;
    for (index, source) in in_file_order {
        (position..source.position).try_for_each(|_| Struct::read(&mut chunks).map(drop))?;
        position = source.position + 1;
        let chunk = Struct::read(&mut chunks)?;
        let buffer_memory = memory.budget();
        let memory = PageMemory::new(memory.budget());
        if chunk.bytes(CHUNK_PATH).is_some_and(|path| !path.is_empty()) {
            return Err(Error::unsupported("a Parquet column in another file"));
        }
        let pages = Pages::new(
            group.clone(),
            &chunk.child(CHUNK_METADATA)?,
            source.descriptor.clone(),
            memory.clone(),
            buffer_memory,
        )?;
        columns.push((index, column::open(source, pages, memory)));
    }
    columns.sort_by_key(|(index, _)| *index);
    Ok(columns.into_iter().map(|(_, column)| column).collect())
}
