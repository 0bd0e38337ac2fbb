package service

import (
	"log/slog"
	"net/http"

	"outlog/consumer"
	"outlog/node"
	"outlog/store"
)

// Plugin is an application that is built into the program, such as the example shop. It applies
// only to data directories that it has marked as its own.
type Plugin struct {
	Title      string // Its name in messages, such as "the order service".
	Command    string // The outlog command that runs it.
	Migrations store.Migrations
	Configure  func(*node.Options) // It adjusts the options of the node that runs it.
	Consumers  func() []consumer.Options
	Routes     func(mux *http.ServeMux, n *node.Node, log *slog.Logger)
	Checks     func() []store.Check // Additional checks for `outlog verify`.
}

// Consumer returns the plug-in's consumer of that name. A nil plug-in has none.
func (p *Plugin) Consumer(name string) (consumer.Options, bool) {
	if p == nil {
		return consumer.Options{}, false
	}
	for _, opts := range p.Consumers() {
		if opts.Name == name {
			return opts, true
		}
	}
	return consumer.Options{}, false
}
