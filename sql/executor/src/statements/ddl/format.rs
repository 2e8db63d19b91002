//! Raises the storage format of a database, when DDL first stores something that needs it.

use sql_types::{Result, Type};

use super::Editor;
use crate::foundation::layout::{
    self, FIFTH_FORMAT, FORMAT_VERSION, FOURTH_FORMAT, SEVENTH_FORMAT, record,
};

impl Editor {
    /// Marks the database as one that older releases cannot open.
    pub(super) async fn use_second_format(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.footprint.has_second_format, true) {
            return Ok(());
        }
        let session = self.context.session();
        Box::pin(session.instance.storage.check_feature_level()).await?;
        ensure!(
            session.database.store.is_level_4(),
            OBJECT_NOT_IN_PREREQUISITE_STATE,
            "this definition needs SQL storage format {FORMAT_VERSION}, which is available once \
             every node is upgraded"
        );
        self.transaction().put(
            layout::catalog_key(record::FORMAT, 1),
            layout::encode_record(&FORMAT_VERSION)?,
        )
    }

    /// Release 0.2.0 cannot read a record that names a type which it lacks.
    pub(super) async fn allow_types(&self, types: Vec<Type>) -> Result<()> {
        match types.into_iter().find(|ty| ty.needs_level_6()) {
            Some(ty) => self.use_fifth_format(&format!("type {ty}")).await,
            None => Ok(()),
        }
    }

    /// Returns `false`, and changes nothing, until every node can read that format.
    pub(super) async fn try_seventh_format(&self) -> Result<bool> {
        let session = self.context.session();
        Box::pin(session.instance.storage.check_feature_level()).await?;
        if !session.database.store.is_level_6() {
            return Ok(false);
        }
        self.transaction().put(
            layout::catalog_key(record::FORMAT, SEVENTH_FORMAT - 1),
            layout::encode_record(&SEVENTH_FORMAT)?,
        )?;
        Ok(true)
    }

    /// It needs the same feature level as the fourth.
    pub(super) async fn use_fifth_format(&self, feature: &str) -> Result<()> {
        self.use_fourth_format(feature).await?;
        self.transaction().put(
            layout::catalog_key(record::FORMAT, 4),
            layout::encode_record(&FIFTH_FORMAT)?,
        )
    }

    /// Release 0.2.0 would ignore the fields of this format, and drop them when it rewrites a
    /// record.
    pub(super) async fn use_fourth_format(&self, feature: &str) -> Result<()> {
        Box::pin(
            self.context
                .session()
                .instance
                .storage
                .check_feature_level(),
        )
        .await?;
        self.context.require_level_6(feature)?;
        self.transaction().put(
            layout::catalog_key(record::FORMAT, 3),
            layout::encode_record(&FOURTH_FORMAT)?,
        )
    }
}
