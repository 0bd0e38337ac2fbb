package command_test

import (
	"context"
	"net/http"

	"outlog/command"
	"outlog/consumer"
	"outlog/node"
)

var (
	stock  consumer.Options
	routes http.Handler
)

func ExampleProgram() {
	setUp := func(ctx context.Context, n *node.Node) (http.Handler, error) { return routes, n.Handle(stock) }
	command.Program{Node: node.Options{Dir: "data"}, Setup: setUp, Listen: ":8080"}.Main()
}
