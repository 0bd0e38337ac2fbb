//go:build unix

package replicas

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"strconv"
	"sync"
	"testing"

	"github.com/eclipse/paho.golang/packets"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// ledger records the events that have left any machine, for each way out.
type ledger struct {
	mu    sync.Mutex
	byWay map[string]map[string]int64 // the position of each event id
}

func (l *ledger) record(way string, e event) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.byWay == nil {
		l.byWay = map[string]map[string]int64{}
	}
	if l.byWay[way] == nil {
		l.byWay[way] = map[string]int64{}
	}
	l.byWay[way][e.ID] = e.Position
}

func (l *ledger) events(way string) map[string]int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.byWay[way])
}

// awaitMore waits until each way has had an event after a position.
func (l *ledger) awaitMore(t *testing.T, after int64, ways ...string) {
	t.Helper()
	for _, way := range ways {
		eventually(t, way+" has a new event", func() bool {
			for _, position := range l.events(way) {
				if position > after {
					return true
				}
			}
			return false
		})
	}
}

// requireInLog checks that a restored log has each event that has left, at the position that its receiver saw.
func (l *ledger) requireInLog(t *testing.T, log *sql.DB, ways ...string) {
	t.Helper()
	positions := queryMap(t, log, `SELECT event_id, position FROM outbox`)
	for _, way := range ways {
		for id, position := range l.events(way) {
			require.Equal(t, position, positions[id], "%s has seen the event %s, which is lost", way, id)
		}
	}
}

// startMQTTBroker returns the URL of a broker that accepts and records every message.
func startMQTTBroker(t *testing.T, l *ledger) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go serveMQTT(conn, l)
		}
	}()
	return "mqtt://" + listener.Addr().String()
}

func serveMQTT(conn net.Conn, l *ledger) {
	defer conn.Close()
	for {
		packet, err := packets.ReadPacket(conn)
		if err != nil {
			return
		}

		switch request := packet.Content.(type) {
		case *packets.Connect:
			_, _ = packets.NewControlPacket(packets.CONNACK).WriteTo(conn)
		case *packets.Pingreq:
			_, _ = packets.NewControlPacket(packets.PINGRESP).WriteTo(conn)
		case *packets.Publish:
			var e event
			_ = json.Unmarshal(request.Payload, &e) // An empty event fails the ledger's check.
			l.record("mqtt", e)
			_, _ = (&packets.Puback{PacketID: request.PacketID, Properties: &packets.Properties{}}).WriteTo(conn)
		}
	}
}

// work fetches events of the target worker, does their work, and acknowledges them.
func (s *shop) work(ctx context.Context, l *ledger) error {
	return s.pull(ctx, func(e event) error {
		l.record("worker", e)
		return s.recordWork("worker", e)
	})
}

func (s *shop) pull(ctx context.Context, handle func(event) error) error {
	_, body, err := s.request(ctx, "POST", "/pull/worker?max=50&wait=1s", nil)
	if err != nil {
		return err
	}
	var response struct{ Events []event }
	if err := json.Unmarshal(body, &response); err != nil {
		return err
	}

	var receipts []string
	for _, e := range response.Events {
		if err := handle(e); err != nil {
			return err
		}
		receipts = append(receipts, e.Receipt)
	}
	_, _, err = s.request(ctx, "POST", "/pull/worker/ack", map[string]any{"receipts": receipts})
	return err
}

// readFeed records the response of GET /events with a query.
func (s *shop) readFeed(ctx context.Context, l *ledger, way, query string) error {
	request, err := http.NewRequestWithContext(ctx, "GET", s.url()+"/events?"+query, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("status %d", response.StatusCode)
	}

	for decoder := json.NewDecoder(response.Body); ; {
		var e event
		if err := decoder.Decode(&e); err != nil {
			return err
		}
		l.record(way, e)
	}
}

const natsToken = "the-token-of-the-stream"

// readStream records the messages of the stream until ctx ends.
func readStream(ctx context.Context, l *ledger, address string) error {
	conn, err := nats.Connect("nats://"+address, nats.UserInfo("outlog", natsToken), nats.NoReconnect())
	if err != nil {
		return err
	}
	defer conn.Close()

	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	consumer, err := js.OrderedConsumer(ctx, "OUTLOG_shop", jetstream.OrderedConsumerConfig{})
	if err != nil {
		return err
	}
	subscription, err := consumer.Consume(func(message jetstream.Msg) {
		position, _ := strconv.ParseInt(message.Headers().Get("outlog-position"), 10, 64)
		if position > 0 {
			l.record("stream", event{ID: message.Headers().Get("ce-id"), Position: position})
		}
	})
	if err != nil {
		return err
	}
	defer subscription.Stop()

	<-ctx.Done()
	return nil
}

// headquarters collects the events of the shop, as a site.
type headquarters struct {
	log       *sql.DB
	tokenFile string
}

func startHeadquarters(t *testing.T) headquarters {
	m := &machine{dir: t.TempDir()}
	hub := testkit.FreeAddress(t)
	startProcess(t, m.dir, outlogProgram, "run", "--dir", "hq", "--collect", "--hub", hub, "--http", "127.0.0.1:0")

	eventually(t, "the hub listens", func() bool {
		conn, err := net.Dial("tcp", hub)
		return err == nil && conn.Close() == nil
	})
	m.mustRun(t, "sh", "-c", `umask 077; "$0" sites add shop --dir hq --url "$1" > token`, outlogProgram, "wss://"+hub)
	return headquarters{log: openDatabase(t, m.path("hq/outlog.db")), tokenFile: m.path("token")}
}

// record adds the events that headquarters has stored to a ledger, with their positions at the site.
func (h headquarters) record(t *testing.T, l *ledger) {
	for id, position := range queryMap(t, h.log, `SELECT event_id, CAST(headers ->> '$.site_position' AS INTEGER) FROM outbox`) {
		l.record("site", event{ID: id, Position: position})
	}
}
