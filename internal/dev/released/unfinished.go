package released

import (
	"context"
	"net"

	"outlog/consumer"
	"outlog/store"
)

// The takeover in the directory "unfinished".
const (
	InheritedStreamID = "00000000000000aa"
	TakeoverSeq       = 77
)

// Newcomer returns a consumer that starts at the end of the log.
func Newcomer() consumer.Options {
	ignore := func(context.Context, *store.Tx, consumer.Event[Fact]) error { return nil }
	return consumer.Options{Name: "newcomer", Start: consumer.Now, Routes: []consumer.Route{consumer.Apply("Changed", ignore)}}
}

// StoppedNATS returns the URL of a local port on which nothing listens.
func StoppedNATS() string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	defer listener.Close()
	return "nats://" + listener.Addr().String()
}
