// A program that links gorm's driver, and opens a store.
package main

import (
	"context"
	"log/slog"
	"os"

	_ "gorm.io/driver/sqlite"

	"outlog/store"
)

func main() {
	db, err := store.Open(context.Background(), store.Options{Path: os.Args[1], Logger: slog.New(slog.NewTextHandler(os.Stdout, nil))})
	if err != nil {
		panic(err)
	}
	if err := db.Close(); err != nil {
		panic(err)
	}
}
