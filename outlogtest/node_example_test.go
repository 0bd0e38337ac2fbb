package outlogtest_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"testing"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/outlogtest"
)

// This example appends an event, waits for the consumer, and asserts that it was applied.
func Example() {
	t := &exampleTest{} // in a test, use its *testing.T
	defer t.end()

	n := outlogtest.New(t, outlogtest.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{
		consumer.Do("OrderPlaced", func(_ context.Context, e consumer.Event[string]) error {
			fmt.Println("mail about order", e.AggregateID)
			return nil
		}),
	}}))
	n.MustAppend(outbox.Event{AggregateType: "order", AggregateID: "17", Type: "OrderPlaced", Data: "tea"})
	n.Drain(context.Background())
	n.Applied("mail", outbox.Event{AggregateID: "17"})
	// Output: mail about order 17
}

// exampleTest stands in for the *testing.T that an example does not have. A failure
// ends the process.
type exampleTest struct {
	testing.TB
	cleanups []func()
}

func (*exampleTest) Helper()                           {}
func (*exampleTest) Failed() bool                      { return false }
func (*exampleTest) Output() io.Writer                 { return os.Stderr }
func (*exampleTest) Logf(format string, args ...any)   { log.Printf(format, args...) }
func (*exampleTest) Errorf(format string, args ...any) { log.Fatalf(format, args...) }
func (*exampleTest) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }
func (t *exampleTest) Cleanup(f func())                { t.cleanups = append(t.cleanups, f) }

func (t *exampleTest) TempDir() string {
	dir, err := os.MkdirTemp("", "outlog-example")
	if err != nil {
		log.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (t *exampleTest) end() {
	for _, f := range slices.Backward(t.cleanups) {
		f()
	}
}
