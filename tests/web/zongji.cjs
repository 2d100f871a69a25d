// Copies the database k through a node with zongji and its MySQL driver: PORT. It prints rows and changes as
// JSON lines, and exits at the first change of k.stops.

const mysql = require('mysql2/promise');
const ZongJi = require('@vlasky/zongji').default;

const server = {
  host: '127.0.0.1', port: Number(process.argv[2]), user: 'reader', password: 'reader',
  allowPublicKeyRetrieval: true,
};

function print(table, before, after) {
  const base64 = (_, value) => (value?.type === 'Buffer' ? Buffer.from(value).toString('base64') : value);
  console.log(JSON.stringify({ table, before, after }, base64));
}

async function main() {
  const sql = await mysql.createConnection(server);
  await sql.query('START TRANSACTION WITH CONSISTENT SNAPSHOT');
  for (const { Tables_in_k: table } of (await sql.query('SHOW TABLES FROM k'))[0]) {
    const [rows] = await sql.execute(`SELECT * FROM k.${table} WHERE ?`, [1]);
    for (const row of rows) print(table, null, row);
  }
  const [[start]] = await sql.query('SHOW MASTER STATUS');
  await sql.end();

  const zongji = new ZongJi(server);
  zongji.on('binlog', (event) => {
    for (const row of event.rows ?? []) {
      const table = event.tableMap[event.tableId].tableName;
      if (table === 'stops') zongji.stop();
      const images = { writerows: [null, row], updaterows: [row.before, row.after], deleterows: [row, null] };
      print(table, ...images[event.getEventName()]);
    }
  });
  const includeEvents = ['tablemap', 'writerows', 'updaterows', 'deleterows'];
  zongji.start({ serverId: 4006, filename: start.File, position: Number(start.Position), includeEvents });
}

main();
