// Shop takes orders, reserves their stock, and charges for them.
package main

import (
	"context"
	"flag"
	"log"
	"net/http"
	"os"
	"time"

	"outlog/command"
	"outlog/manage"
	"outlog/node"
	"outlog/ops"
)

func main() {
	dir := flag.String("data", "data", "the data directory")
	backups := flag.String("backups", "", "an existing directory for backups")
	listen := flag.String("listen", "127.0.0.1:8080", "the shop's address")
	console := flag.String("console", "127.0.0.1:9090", "the console's address")
	flag.Parse()

	command.Program{
		Node: node.Options{
			Dir:        *dir,
			Migrations: migrations,
			Retention:  7 * 24 * time.Hour,
			Forget:     30 * 24 * time.Hour,
			MaxDisk:    1 << 30,
			Backups:    node.Backups{Dir: *backups},
		},
		Setup:  setUpWithAlarms,
		Listen: *listen,
		Ops:    ops.Options{Listen: *console},
	}.Main()
}

func setUpWithAlarms(ctx context.Context, n *node.Node) (http.Handler, error) {
	alarms := manage.NotifyOptions{URL: os.Getenv("ALARM_URL"), Heartbeat: os.Getenv("HEARTBEAT_URL")}
	if alarms.URL == "" {
		alarms.Send = func(_ context.Context, m manage.Message) error {
			log.Print(m.Text)
			return nil
		}
	}
	if err := manage.Notify(n, alarms); err != nil {
		return nil, err
	}
	return setUp(ctx, n)
}
