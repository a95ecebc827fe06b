//! What `../public-api.txt` cannot show of the released items: which are `Send` and `Sync`, and
//! what an application's code infers. Compiling is the test, and no machine code comes of it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use paxos::process::acceptor::Acceptor;
use paxos::process::tls::{Socket, Tls, TlsOptions};
use paxos::process::{Allowance, Connection, Listener, Port, ProcessError, Signals, Stopping};
use paxos::tables::{AnyTable, AppState, Table, Tables, Transaction, View};
use paxos::{
    AppClient, AppNode, Changes, Context, Group, Kinds, Opener, SessionToken, Settings, TableApp,
    TokenError,
};

use crate::store::{Command, Get, Store};

const _: fn() = || {
    fn shared<T: Send + Sync + 'static>() {}
    shared::<(Tables<Store>, View, Transaction, AppState, Table<String, u64>)>();
    shared::<(AppNode<Tables<Store>>, AppClient<Tables<Store>>, Group<Tables<Store>>)>();
    shared::<(Acceptor, Allowance, Connection, Listener, Port, Signals, Stopping)>();
    shared::<(Arc<Tls>, TlsOptions, Socket, ProcessError, SessionToken, TokenError)>();

    fn sent<T: Send + Unpin + 'static>() {}
    sent::<Changes<u8>>();
};

/// These futures are `Send`.
const _: fn(Settings, Group<Tables<Store>>) = |settings, group| {
    tokio::spawn(paxos::open_tables::<Store>(settings.clone()));
    tokio::spawn(paxos::connect::<Tables<Store>>(settings.clone()));

    let kinds = Kinds::new().tables::<Store>("store").queries::<Tables<Store>, Get>();
    tokio::spawn(Opener::new(settings).kinds(kinds).tables::<Store>());

    tokio::spawn(async move {
        let mut token = SessionToken::default();
        group.execute_all_with_token(&mut token, vec![Command::AddSamples]).await?;
        group.query_with_token(&mut token, Get(String::new())).await?;
        group.query_until(Get(String::new()), |answer| answer).await
    });
};

/// Implements every item of `TableApp`.
const _: fn() = || {
    const LONG: Table<(String, u8, i8, bool), u64> = Table::new("long");

    struct Complete;

    impl TableApp for Complete {
        type Command = u8;
        type Reply = usize;
        type Error = ();

        const TABLES: &[&dyn AnyTable] = &[&LONG];
        const REMOVED_FIELDS: &[&str] = &["notes"];
        const LEVEL: u32 = 1;
        const CACHE_BYTES: usize = 1 << 20;

        fn apply(tx: &mut Transaction, _: &Context, command: u8) -> Result<usize, ()> {
            let pair = (String::new(), command);
            Ok(tx.prefix(LONG, "name").chain(tx.prefix(LONG, &pair)).count())
        }

        fn adds_data(_: &u8) -> bool {
            true
        }

        fn level_of(command: &u8) -> u32 {
            u32::from(*command)
        }

        fn import(tx: &mut Transaction, state: AppState) -> io::Result<()> {
            for (name, value) in state.decode::<BTreeMap<String, u64>>()? {
                tx.insert(LONG, &(name, 0, 0, false), &value);
            }
            Ok(())
        }
    }

    let _count = Transaction::new::<Complete>().attempt(|tx| Ok::<_, ()>(tx.len(LONG)));
};
