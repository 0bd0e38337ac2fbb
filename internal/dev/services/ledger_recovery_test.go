package services

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/subscription"
)

const (
	historyDays  = 24
	longReminder = 14 * day
)

// trouble is what an operator knows about a source, since all orders were last complete.
type trouble int

const (
	wasRestored trouble = 1 << iota
	hasLostStream
	hasExpiredUnread
	wasRebuiltOnAdvice
)

func (s *shop) loseStream(source *service) {
	deleteStream(s.t, s.cluster.admin, source.name)
	s.troubles[source.name] |= hasLostStream
}

// liveThroughWeeks brings the clocks up to today, with reminders that outlast the stream's age. Payments misses
// the last 16 days, and then the server loses the stream of orders, which dies in the rebuild.
func (s *shop) liveThroughWeeks() {
	s.book()
	s.setClocks(16, s.services...)
	s.book()
	s.payments.call("drain", "")
	s.payments.kill()

	for _, daysAgo := range []int{8, 0} { // Each makes the reminders of one booking due.
		s.setClocks(daysAgo, s.orders, s.inventory)
		orders := s.place(3)
		await(s.t, func() error { return s.readLedger(s.orders).check(orders, "StockReserved") })
		s.orders.call("drain", "")
	}

	s.orders.kill()
	s.loseStream(s.orders)
	s.orders.config.DiesAt = failpoint.RelayAfterPublish
	s.orders.restartWithConfig()
	exit := make(chan error, 1)
	go func() { exit <- s.orders.cmd.Wait() }()
	require.EqualError(s.t, testkit.Receive(s.t, exit), "exit status 3")
	s.orders.config.DiesAt = ""
	s.orders.restartWithConfig()

	// Inventory lacks nothing, and needs no operator.
	orders := s.place(1)
	await(s.t, func() error { return s.readLedger(s.orders).check(orders, "StockReserved") })

	s.troubles[s.orders.name] |= hasExpiredUnread
	s.setClocks(0, s.payments)
	s.settle()
}

// book places some orders with long reminders, and waits for their other effects.
func (s *shop) book() {
	for range 1 + s.random.IntN(4) {
		s.orderCount++
		order := fmt.Sprint(s.orderCount)
		s.orders.call("book", order)
		s.surviving = append(s.surviving, order)
	}
	await(s.t, func() error { return s.readLedger(s.services...).check(s.surviving, "OrderConfirmed") })
	s.orders.call("drain", "")
}

func (s *shop) setClocks(daysAgo int, services ...*service) {
	for _, service := range services {
		service.config.DaysAgo = daysAgo
		service.restartWithConfig()
	}
}

var advisedAge = regexp.MustCompile(`replace its stream .* raised to (\d+) day`)

// followAdvice does what health prints for a lasting gap. Only a restore or an expiry may cause one, so every other
// stop fails the test. The sources have pruned nothing unread, so the advice must lose nothing.
func (s *shop) followAdvice(subscriber *service, statuses []subscription.Status) {
	for _, status := range statuses {
		has := func(t trouble) bool { return s.troubles[status.Name]&t != 0 }
		isLasting := has(hasExpiredUnread) || (has(wasRestored) && time.Since(status.Since) > 10*time.Second)
		if status.State != subscription.Gap || !isLasting || has(wasRebuiltOnAdvice) {
			continue
		}

		advice := subscriber.call("advice", status.Name).Advice
		age := advisedAge.FindStringSubmatch(advice)
		if age == nil { // Health has not noticed the gap yet.
			continue
		}

		s.log(subscriber.name + " advises: " + advice)
		if strings.HasPrefix(advice, "if the source was restored") && !has(hasLostStream) {
			subscriber.call("accept", status.Name)
			continue
		}
		days, err := strconv.Atoi(age[1])
		require.NoError(s.t, err)
		s.replaceStream(s.services[slices.Index(serviceNames, status.Name)], time.Duration(max(days, 7))*day)
	}
}

func (s *shop) replaceStream(source *service, maxAge time.Duration) {
	source.kill()
	var lastSeq uint64
	await(s.t, func() error {
		stream, err := s.cluster.admin.Stream(s.t.Context(), "OUTLOG_"+source.name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		lastSeq = stream.CachedInfo().State.LastSeq
		return nil
	})

	s.loseStream(source)
	await(s.t, func() error {
		_, err := s.cluster.admin.CreateStream(s.t.Context(), jetstream.StreamConfig{
			Name:     "OUTLOG_" + source.name,
			FirstSeq: lastSeq + 10_000,
			Subjects: []string{source.name + ".>"},
			Replicas: len(s.cluster.servers),
			MaxAge:   maxAge,
		})
		return err
	})
	source.start()
	s.troubles[source.name] |= wasRebuiltOnAdvice
}
