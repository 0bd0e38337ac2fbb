// Pulls events from outlog and handles them one at a time. Ctrl-C stops after the current event.
//
//   node worker.js http://127.0.0.1:7117
import { work } from 'outlog'

const report = (event) => console.log(event.event_id, event.type, event.aggregate_id, JSON.stringify(event.payload))

await work('reports', report, { url: process.argv[2] })
