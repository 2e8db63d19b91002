//! The views of this node's sessions and their locks.

use sql_executor::{Activity, Context, HeldLock, NamedStatement, Row, Status};
use sql_types::{Datum, Type};

use super::names::user_oid;
use super::{Declaration, Source};

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 12_020,
        name: "pg_stat_activity",
        columns: "datid oid, datname name, pid int4, leader_pid int4=null, usesysid oid, usename \
            name, application_name text,
                  client_addr inet, client_hostname text=null, client_port int4, backend_start \
            timestamptz, xact_start timestamptz,
                  query_start timestamptz, state_change timestamptz, wait_event_type text, \
            wait_event text, state text,
                  backend_xid int8=null, backend_xmin int8=null, query_id int8=null, query text, \
            backend_type text",
        source: Source::Catalog(|context| {
            context
                .activity()
                .into_iter()
                .map(|session| describe(context, session))
                .collect()
        }),
    },
    Declaration {
        oid: 12_249,
        name: "pg_stat_ssl",
        columns: "pid int4, ssl bool, version text=null, cipher text=null, bits int4=null, \
                  client_dn text=null, client_serial numeric=null, issuer_dn text=null",
        source: Source::Catalog(|context| {
            context
                .activity()
                .iter()
                .map(|own| row![own.process_id, own.is_tls])
                .collect()
        }),
    },
    Declaration {
        oid: 12_477,
        name: "pg_cursors",
        columns: "name text, statement text=null, is_holdable bool, is_binary bool=f, \
                  is_scrollable bool=null, creation_time timestamptz=null",
        source: Source::Catalog(|context| {
            context
                .open_cursors()
                .into_iter()
                .map(|(name, is_held)| row![name, is_held])
                .collect()
        }),
    },
    Declaration {
        oid: 12_495,
        name: "pg_prepared_statements",
        columns: "name text, statement text, prepare_time timestamptz, parameter_types _regtype, \
                  from_sql bool, generic_plans int8=null, custom_plans int8=null",
        source: Source::Catalog(|context| {
            let describe = |own: NamedStatement| {
                row![
                    own.name,
                    &*own.sql,
                    Datum::Timestamp(own.prepared_at),
                    super::array(own.parameter_types),
                    own.is_from_sql
                ]
            };
            context
                .prepared_statements()
                .into_iter()
                .map(describe)
                .collect()
        }),
    },
    Declaration {
        oid: 12_021,
        name: "pg_locks",
        columns: "locktype text, database oid, relation oid, page int4=null, tuple int2=null, \
            virtualxid text=null, transactionid int8=null,
                  classid oid, objid oid, objsubid int2, virtualtransaction text=null, pid int4, \
            mode text, granted bool, fastpath bool=f,
                  waitstart timestamptz=null",
        source: Source::Catalog(|context| {
            context
                .activity()
                .iter()
                .flat_map(|session| locks(session).chain(row_lock_wait(session)))
                .collect()
        }),
    },
];

fn describe(context: &Context, session: Activity) -> Row {
    let state = match session.idle {
        None => "active",
        Some(Status::Idle) => "idle",
        Some(Status::InTransaction) => "idle in transaction",
        Some(Status::Failed) => "idle in transaction (aborted)",
    };
    let is_advisory = session
        .locks
        .iter()
        .any(|lock| matches!(lock, HeldLock::Advisory(.., false)));
    let (wait_type, wait) = match session.idle {
        Some(_) => Some(("Client", "ClientRead")),
        None => session.is_waiting_for_lock.then_some((
            "Lock",
            if is_advisory {
                "advisory"
            } else {
                "transactionid"
            },
        )),
    }
    .unzip();
    let address = session
        .client
        .and_then(|client| Datum::from_text(&client.ip().to_string(), Type::Inet, context).ok());
    let times = [
        Some(session.backend_start),
        session.transaction_start,
        session.query_start,
        Some(session.state_change),
    ];
    let [started, transaction, query, changed] = times.map(|time| time.map(Datum::Timestamp));
    row![
        session.database.0,
        session.database.1,
        session.process_id,
        user_oid(&session.user),
        session.user,
        session.application,
        address,
        session.client.map(|client| i64::from(client.port())),
        started,
        transaction,
        query,
        changed,
        wait_type,
        wait,
        state,
        session.query,
        "client backend",
    ]
}

/// PostgreSQL shows the wait for a row as one for the transaction that has locked it.
fn row_lock_wait(session: &Activity) -> Option<Row> {
    let waits_for_advisory = session
        .locks
        .iter()
        .any(|lock| matches!(lock, HeldLock::Advisory(.., false)));
    let none = None::<u32>;
    (session.is_waiting_for_lock && !waits_for_advisory).then(|| {
        row![
            "transactionid",
            none,
            none,
            none,
            none,
            none,
            session.process_id,
            "ShareLock",
            false
        ]
    })
}

fn locks(session: &Activity) -> impl Iterator<Item = Row> {
    let database = session.database.0;
    let process = session.process_id;
    let none = None::<u32>;
    session.locks.iter().map(move |lock| match *lock {
        HeldLock::Relation(oid) => row![
            "relation",
            database,
            oid,
            none,
            none,
            none,
            process,
            "RowExclusiveLock",
            true
        ],
        HeldLock::Advisory([class, object, part], is_exclusive, is_granted) => {
            row![
                "advisory",
                database,
                none,
                class,
                object,
                part,
                process,
                if is_exclusive {
                    "ExclusiveLock"
                } else {
                    "ShareLock"
                },
                is_granted
            ]
        }
    })
}
