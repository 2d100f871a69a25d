//! Models a replica with the [tables](super::tables), which answers the calls of snapshot readers.

use std::collections::VecDeque;

use kingbus_api::refusal::Refusal;
use kingbus_base::budget::Share;
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::snapshot::reader::{Answer, Call, Query, Server};
use kingbus_cdc::snapshot::{Chunk, Select};

use super::tables::{COLUMNS, Database, Tables};

const ACCESS_DENIED: u16 = 1142;
const NO_SUCH_TABLE: u16 = 1146;
const NO_SUCH_COLUMN: u16 = 1054;

#[derive(Default)]
pub struct QueryServer {
    pub lag_us: u64,
    pub is_down: bool,
    pub denies_access: bool,
    /// Its current state, and those that it has yet to apply.
    backlog: VecDeque<State>,
}

struct State {
    stored_us: u64,
    scn: Scn,
    executed: GtidSet,
}

#[derive(Default)]
pub struct Connection {
    /// The tables as an open transaction sees them.
    view: Option<Database>,
    /// The rest of a result, in the text protocol.
    result: VecDeque<Vec<u8>>,
}

impl QueryServer {
    /// Takes note of what the cluster has stored.
    pub fn receive(&mut self, now_us: u64, scn: Scn, executed: &GtidSet) {
        if self
            .backlog
            .back()
            .is_none_or(|last| last.executed.count() < executed.count())
        {
            self.backlog.push_back(State {
                stored_us: now_us,
                scn,
                executed: executed.clone(),
            });
        }
    }

    pub fn answer(
        &mut self,
        call: Call,
        connection: &mut Option<Connection>,
        tables: &Tables,
        now_us: u64,
    ) -> Result<Answer, Refusal> {
        while self
            .backlog
            .get(1)
            .is_some_and(|next| next.stored_us + self.lag_us <= now_us)
        {
            self.backlog.pop_front();
        }
        let current = tables.at(self.backlog[0].scn.number());
        Ok(match (call, connection) {
            (Call::Wait { .. } | Call::Report(_), _) => Answer::Done,
            (Call::Disconnect, connection) => {
                *connection = None;
                Answer::Done
            }
            (Call::Settings, connection) => Answer::Settings {
                is_connected: connection.is_some(),
                row_image: None,
            },
            (Call::Locate(_), _) => Answer::Scn(self.backlog.back().expect("it has a state").scn),
            _ if self.is_down => return Err(Refusal::unavailable("the query server is down")),
            (Call::Connect, connection) => {
                *connection = Some(Connection::default());
                Answer::Connected(Server {
                    identity: "replica".to_owned(),
                    is_source: false,
                    flavor: Flavor::MySql,
                    user: "reader".to_owned(),
                })
            }
            (call, None) => panic!("{call:?} without a connection"),
            (Call::Executed(_), _) => Answer::Gtids(self.backlog[0].executed.clone()),
            (Call::Select(_), _) if self.denies_access => error(ACCESS_DENIED),
            (Call::Query(query), Some(connection)) => connection.query(query, current),
            (Call::Select(select), Some(connection)) => connection.select(&select, current),
            (Call::Fetch { limit }, Some(connection)) => connection.fetch(limit),
        })
    }
}

impl Connection {
    fn query(&mut self, query: Query, current: &Database) -> Answer {
        match query {
            Query::Begin | Query::BeginView => self.view = Some(current.clone()),
            Query::Rollback => self.view = None,
            _ => {}
        }
        let database = self.view.as_ref().unwrap_or(current);
        let lines = match query {
            Query::Tables(_) => database.keys().map(|name| format!("d,{name}")).collect(),
            Query::Open((_, name)) if !database.contains_key(&*name) => {
                return error(NO_SUCH_TABLE);
            }
            Query::Columns((_, name)) => COLUMNS[..database[&*name].width]
                .iter()
                .map(|column| format!("{column},int,int,,"))
                .collect(),
            Query::Indexes((_, name)) => vec![format!("{name},0,PRIMARY,1,id,A,0,,,,BTREE")],
            Query::Status(_) => vec!["20,BASE TABLE,InnoDB".to_owned()],
            _ => Vec::new(),
        };
        let rows = lines
            .iter()
            .map(|line| line.split(',').map(str::to_owned).collect());
        Answer::Rows {
            columns: Vec::new(),
            rows: rows.collect(),
        }
    }

    fn select(&mut self, select: &Select, current: &Database) -> Answer {
        let Some(table) = self.view.as_ref().unwrap_or(current).get(&*select.table.1) else {
            return error(NO_SUCH_TABLE);
        };
        let position = |name: &String| {
            COLUMNS[..table.width]
                .iter()
                .position(|column| column == name)
        };
        let Some(columns) = select
            .columns
            .iter()
            .map(position)
            .collect::<Option<Vec<_>>>()
        else {
            return error(NO_SUCH_COLUMN);
        };
        let after = select.after.first().map(|key| {
            String::from_utf8_lossy(key)
                .parse::<i128>()
                .expect("an integer")
        });
        self.result.clear();
        for (&id, row) in &table.rows {
            if Some(id.into()) > after && select.until.is_none_or(|until| until >= id.into()) {
                let values = columns.iter().map(|at| row[*at].to_string());
                let cells = values.flat_map(|text| [&[text.len() as u8], text.as_bytes()].concat());
                self.result.push_back(cells.collect());
            }
        }
        self.fetch(select.limit)
    }

    fn fetch(&mut self, limit: u64) -> Answer {
        let mut chunk = Chunk::new(limit, 0, &Share::default());
        while chunk.has_room()
            && let Some(row) = self.result.pop_front()
        {
            chunk.push(&row);
        }
        Answer::Chunk(chunk)
    }
}

fn error(code: u16) -> Answer {
    Answer::Error {
        code,
        message: String::new(),
    }
}
