package node_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync/atomic"

	"outlog/node"
)

// A check of the program's own shows in the node's health. With manage.Notify, it also causes an alarm.
func ExampleNode_AddReasons() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "checks")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	n, err := node.Open(ctx, node.Options{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()

	var missedReadings atomic.Int64 // The program's own loop counts them.
	n.AddReasons(func(context.Context) []node.Reason {
		if missedReadings.Load() < 10 {
			return nil
		}
		return []node.Reason{{
			Component: "sensor",
			Symptom:   "The sensor is silent",
			Severity:  "problem",
			Detail:    fmt.Sprintf("it has missed %d readings", missedReadings.Load()),
			Advice:    "check its cable",
		}}
	})
	if err := n.Start(ctx); err != nil {
		log.Fatal(err)
	}

	missedReadings.Store(12)
	for _, reason := range n.Health(ctx) {
		if reason.Component == "sensor" {
			fmt.Println(reason)
		}
	}
	// Output: sensor: it has missed 12 readings
}
