package released

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/stretchr/testify/require"
)

// configurations are files that use every key of outlog.yaml except those that name
// certificates and credentials, in the spellings that the manual shows.
var configurations = map[string]string{
	"targets": `database: [app.db, other.db]
dir: data
retention: 30d
max_disk: 20GiB
http: 127.0.0.1:7117
token: env:TOKEN
read_token: file:token
public_host: shop.example.com
notify: https://alerts.example/outlog
allow_network_fs: true
deliver:
  crm:
    webhook: https://crm.example/hooks
    types: [OrderPlaced, "Invoice*"]
    secrets: [env:SECRET, file:secret]
    headers: { X-Tenant: shop, Authorization: "env:TOKEN" }
    allow: [10.0.0.5, 10.1.0.0/16]
    concurrency: 4
    timeout: 10s
    attempts: 5
    on_dead: skip
    from: beginning
  mail:    { command: [sh, -c, "cat"], types: OrderPlaced, on_dead: block, from: now }
  reports: { pull: true, from: 0 }
`,
	"existing table": "database: app.db\ntable: outbox\ncolumns: { aggregate_id: aggregate_id }\nnotify: sh -c cat\n",
	"own stream":     "dir: data\nnats: { listen: \"127.0.0.1:4222\", token: \"env:TOKEN\" }\n",
	"other servers":  "dir: data\nnats: { url: \"nats://127.0.0.1:1\", token: \"env:TOKEN\", name: hq, subject: hq, replicas: 3 }\n",
	"site":           "database: app.db\nupstream: { site: shop-042, url: \"nats://127.0.0.1:1\", token: \"env:TOKEN\" }\n",
	"headquarters":   "dir: data\ncollect: { url: \"nats://127.0.0.1:1\", token: \"env:TOKEN\", subject: \"hq.1.*, hq.0.shop-042\", ids: keep }\n",
	"hub":            "dir: data\nhub: \"127.0.0.1:8443\"\n",
	"joined site":    "database: app.db\njoin: file:join\n",
	"capture": `database: [app.db, other.db]
capture:
  users: { columns: [name, email], as: user, existing: skip, database: app.db }
  tasks: { columns: all, existing: send, database: other.db }
`,
	"capture options": `database: app.db
outbox: false
capture:
  links: { columns: [title], key: url, where: "private = 0", deletions: send, renamed: { name: title } }
  tags:  { columns: all, key: [task_id, tag_id], deletions: ignore, lookup: { task: "SELECT title FROM tasks WHERE id = :task_id" } }
`,
	"unattended": "dir: data\nhub: \"127.0.0.1:8443\"\nsilent_after: 2d\nheartbeat: https://ping.example/outlog\nretention: 7d\nforget: 30d\n",
	"requests": `database: app.db
deliver:
  users:
    webhook: "https://api.example/users/{aggregate_id}?team={payload.team}"
    method: { "*.deleted": DELETE, "*": PUT }
    success: '.status < 300 or .status == 404'
    headers: { X-Type: "{type}" }
    max_delay: 1h
  rows:    { webhook: "https://api.example/rows", method: PATCH, batch: 10, batch_body: '{records: .}' }
  devices: { mqtt: "wss://broker.example/mqtt", topic: "shop/{payload.sku}", retain: true }
`,
	"answers and tenants": `database: [app.db, "tenants/*.db"]
dir: data
deliver:
  users:
    webhook: { users.created: "https://api.example/users", "*": "https://api.example/users/{aggregate_id}" }
    slashes: refuse
    outcome: { 409: delivered, 429: limit, 423: later, 422: dead, 502: outage, 4xx: failed }
    rate: 25 requests/m
    burst: 4
  search: { webhook: "https://api.example/bulk", outcome: 'if .body.errors then "failed" else null end' }
`,
	"service": `database: app.db
remove_rows: false
post_token: env:TOKEN
notify: https://alerts.example/outlog
notify_when: 'true'
notify_body: '{text: tostring}'
retention: 30 days
retention_bytes: 1.5GB
archive: archive
archive_format: parquet
inbox_window: -1
history_age: 2w
drain_timeout: 10s
standby: true
external_checkpoint: yes
log_format: json
log_level: warn
`,
	"target options": `database: app.db
x-partner: &partner { rate: 10/s, backoff: 1s..10m }
deliver:
  crm:
    <<: *partner
    webhook: https://crm.example/hooks
    headers: { Authorization: "Bearer ${TOKEN}" }
    batch: 100
    proxy: socks5://127.0.0.1:1080
    when: '.payload.total > 100'
    body: '{id: .event_id}'
  erp:
    webhook: https://erp.example/events
    token_url: https://erp.example/token
    client_id: shop
    client_secret: env:TOKEN
    scopes: [events.write]
    audience: erp
  devices: { mqtt: "mqtts://broker.example", topic: "shop/{type}", username: shop, password: "env:TOKEN", client_id: shop }
  reports: { pull: true, token: "file:token", concurrency: 10, rate: 100/m, backoff: 200ms }
`,
}

// Settings lists the keys of outlog.yaml according to its JSON Schema, and what
// `outlog config` prints for valid files. It needs an empty folder.
func Settings(in Installation) (lines []string) {
	var schema map[string]any
	require.NoError(in.T, json.Unmarshal([]byte(in.Do("config --schema")), &schema))
	lines = schemaKeys(schema, schema, "key ")

	const secret = "whsec_MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE="
	in.Env = append([]string{"TOKEN=a-token-of-thirty-two-characters", "SECRET=" + secret}, in.Env...)
	in.Write("token", "another-token-of-many-characters\n")
	in.Write("secret", secret+"\n")
	in.Write("join", "outlog1."+base64.RawURLEncoding.EncodeToString([]byte(`{"site":"shop-042","url":"wss://hq.example:8443","secret":"a-secret"}`)))
	for name, text := range configurations {
		in.Write("outlog.yaml", text)
		lines = append(lines, printed(in.Try, name+": config", []string{"config", "--file", "outlog.yaml"})...)
	}
	require.NoError(in.T, os.Remove(filepath.Join(in.Dir, "outlog.yaml")))
	return unique(lines)
}

// schemaKeys lists the paths of all properties that a JSON Schema allows. NAME stands for a
// key that the user chooses.
func schemaKeys(root, schema map[string]any, path string) (lines []string) {
	if ref, ok := schema["$ref"].(string); ok {
		target := root
		for part := range strings.SplitSeq(strings.TrimPrefix(ref, "#/"), "/") {
			target, _ = target[part].(map[string]any)
		}
		lines = schemaKeys(root, target, path)
	}
	properties, _ := schema["properties"].(map[string]any)
	for name, property := range properties {
		inner, _ := property.(map[string]any)
		lines = append(append(lines, path+name), schemaKeys(root, inner, fmt.Sprint(path, name, "."))...)
	}
	if others, ok := schema["additionalProperties"].(map[string]any); ok {
		lines = append(lines, schemaKeys(root, others, path+"NAME.")...)
	}
	for _, keyword := range []string{"oneOf", "anyOf", "allOf"} {
		choices, _ := schema[keyword].([]any)
		for _, choice := range choices {
			inner, _ := choice.(map[string]any)
			lines = append(lines, schemaKeys(root, inner, path)...)
		}
	}
	return lines
}
