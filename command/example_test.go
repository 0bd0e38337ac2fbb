package command_test

import (
	"flag"
	"log"

	"outlog/command"
)

// With these lines in main, `shop outlog status` runs the command, and `shop` the program.
func ExampleMain() {
	dir := flag.String("data", "data", "the node's directory")
	flag.Parse()
	if flag.Arg(0) == "outlog" {
		command.Main(*dir, flag.Args()[1:])
	}

	log.Print("the program opens its node in ", *dir)
}
