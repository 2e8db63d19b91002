//! The locale of each database. It is decided once and kept in the list of databases. A database
//! without an entry predates locales, and has the `C` locale.

use bytes::Bytes;
use sql_planner::metadata::Oid;
use sql_storage::{Isolation, LockMode, LockWait, ScanOptions, Transaction, View};
use sql_types::{Locale, Result};

use super::Instance;
use super::databases::DEFAULT_DATABASE_OID;
use crate::foundation::layout;
use crate::syntax::LocaleOptions;

pub(super) fn locale_key(database: Oid) -> Bytes {
    layout::key(layout::LOCALES, [&database.into()]).into()
}

impl Instance {
    pub(crate) async fn locale(&self, database: Oid) -> Result<Locale> {
        let transaction = self.directory();
        let mut values = transaction
            .get(&[locale_key(database)], View::Statement)
            .await?;
        transaction.rollback().await;
        match values.pop().flatten() {
            Some(value) => layout::decode_record(&value),
            None if database == DEFAULT_DATABASE_OID => self.decide_default_locale().await,
            None => Ok(Locale::default()),
        }
    }

    /// No statement creates `postgres`, so it counts as new until it has a catalog. The choice is
    /// stored even if it is `C`, so that processes with different settings agree.
    async fn decide_default_locale(&self) -> Result<Locale> {
        let reader = self
            .store(DEFAULT_DATABASE_OID)
            .begin(Isolation::ReadCommitted);
        let mut scan = reader.scan(layout::range(layout::CATALOG), ScanOptions::default());
        let is_new = scan.next_page().await?.is_none_or(|page| page.is_empty());
        reader.rollback().await;
        let transaction = self.directory();
        let key = [locale_key(DEFAULT_DATABASE_OID)];
        // Another process may have decided, and run DDL, since the entry was found missing.
        let mut locked = transaction
            .lock_keys(&key, LockMode::Update, LockWait::Block)
            .await?;
        let locale = match locked.pop().and_then(|locked| locked.value) {
            Some(value) => layout::decode_record(&value)?,
            None if is_new => {
                self.choose_locale(
                    &transaction,
                    DEFAULT_DATABASE_OID,
                    &LocaleOptions::default(),
                )
                .await?
            }
            None => Locale::default(),
        };
        transaction.commit().await.map(|()| locale)
    }

    /// A copy has the locale of its template, on which the entries of its indexes depend.
    pub(super) async fn copy_locale(
        &self,
        transaction: &Transaction,
        template: Oid,
        database: Oid,
        options: &LocaleOptions,
    ) -> Result<()> {
        let locale = self.locale(template).await?;
        let given = [
            (&options.collate, Some(&locale.collate)),
            (&options.ctype, Some(&locale.ctype)),
            (&options.icu, locale.icu.as_ref()),
        ];
        ensure!(
            given
                .iter()
                .all(|(new, old)| new.is_none() || new.as_ref() == *old),
            INVALID_PARAMETER_VALUE,
            "the new locale is incompatible with that of the template database"
        );
        transaction.put(locale_key(database), layout::encode_record(&locale)?)
    }

    /// Stores the locale of a new database. Without options, letters have a case in every script,
    /// and text sorts by bytes.
    pub(super) async fn choose_locale(
        &self,
        transaction: &Transaction,
        database: Oid,
        options: &LocaleOptions,
    ) -> Result<Locale> {
        let configured = self.config.default_locale.as_deref();
        let locale = Locale::new(
            options.collate.as_deref().or(configured).unwrap_or("C"),
            options.ctype.as_deref().or(configured).unwrap_or("C.UTF-8"),
            options.icu.as_deref(),
        )?;
        transaction.put(locale_key(database), layout::encode_record(&locale)?)?;
        Ok(locale)
    }
}

impl super::Context {
    /// The locale of any database.
    pub async fn locale_of(&self, database: Oid) -> Result<Locale> {
        self.session().instance.locale(database).await
    }
}
