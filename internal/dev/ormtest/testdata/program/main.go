// A program that links gorm's driver, and opens a node.
package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"

	_ "gorm.io/driver/sqlite"

	"outlog/node"
)

func main() {
	n, err := node.Open(context.Background(), node.Options{DB: os.Args[1], NoBroker: true, Logger: slog.New(slog.NewTextHandler(os.Stdout, nil))})
	if err != nil {
		panic(err)
	}
	for _, reason := range n.Health(context.Background()) {
		fmt.Println("health:", reason)
	}
	if err := n.Close(); err != nil {
		panic(err)
	}
}
