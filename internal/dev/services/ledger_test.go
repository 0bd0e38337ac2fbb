package services

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/subscription"
)

// TestRandomFaultsOnACluster runs the shop as processes on three NATS servers. No effect may happen twice,
// and each order must get all its effects, unless a restore of the order service has erased it.
func TestRandomFaultsOnACluster(t *testing.T) {
	t.Parallel()
	s := startShop(t, testkit.Sized(0, historyDays))
	s.settle()
	if testkit.Whole() {
		s.liveThroughWeeks()
	}

	// All services have read what is pruned here, and so have their backups. So no event goes missing.
	for _, service := range s.services {
		if s.random.IntN(3) > 0 {
			service.prune()
		}
		s.backUp(service)
	}

	for _, f := range s.chooseFaults() {
		s.place(testkit.Sized(2, 5+s.random.IntN(15)))
		s.log(f.name)
		f.inject()
	}
	s.settle()

	if testkit.Whole() {
		s.loseUnreadEvents()
	}

	for _, service := range s.services {
		service.verify()
	}
	require.NoError(t, s.readLedger(s.services...).check(s.surviving, allEffects...))
	require.NotContains(t, s.cluster.logs(t), "Violation", "a service lacks a permission")
	t.Logf("%d orders were placed, and the %d that survived are complete", s.orderCount, len(s.surviving))
}

// shop is the services on a cluster, with what their customers expect.
type shop struct {
	t       *testing.T
	random  *rand.Rand
	cluster *cluster

	services                    []*service
	orders, inventory, payments *service

	troubles map[string]trouble // by service

	orderCount int
	surviving  []string // the orders that must get all effects
	backedUp   []string // those in the order service's backup
}

func startShop(t *testing.T, daysAgo int) *shop {
	s := &shop{t: t, random: rand.New(rand.NewPCG(testkit.Seed(t), 0)), cluster: startCluster(t), troubles: map[string]trouble{}}
	s.orders = startServiceProcess(t, s.cluster.natsOptions("orders"), daysAgo)
	s.inventory = startServiceProcess(t, s.cluster.natsOptions("inventory"), daysAgo)
	s.payments = startServiceProcess(t, s.cluster.natsOptions("payments"), daysAgo)
	s.services = []*service{s.orders, s.inventory, s.payments}
	return s
}

func (s *shop) log(step string) {
	s.t.Logf("%s, after %d orders: %s", time.Now().Format(time.StampMilli), s.orderCount, step)
}

type fault struct {
	name   string
	inject func()
}

// chooseFaults returns each fault of each service and the kill of a server, in a random order.
func (s *shop) chooseFaults() (faults []fault) {
	for _, service := range s.services {
		faults = append(faults,
			fault{"kill " + service.name, func() { s.restart(service.process) }},
			fault{"back up " + service.name, func() { s.backUp(service) }},
			fault{"restore " + service.name, func() { s.restore(service) }},
			fault{"delete the stream of " + service.name, func() { s.loseStream(service) }},
		)
	}
	faults = testkit.SampleEvery(5, faults)

	if testkit.Whole() { // An election takes several seconds.
		i := s.random.IntN(len(s.cluster.servers))
		faults = append(faults, fault{fmt.Sprint("kill server ", i), func() { s.restart(s.cluster.servers[i]) }})
	}

	s.random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	return faults
}

func (s *shop) restart(p *process) {
	p.kill()
	if p != s.orders.process {
		s.place(3)
	}
	p.start()
}

func (s *shop) backUp(service *service) {
	service.backUp()
	if service == s.orders {
		s.backedUp = slices.Clone(s.surviving)
	}
}

func (s *shop) restore(service *service) {
	service.restore()
	s.troubles[service.name] |= wasRestored
	if service == s.orders {
		s.surviving = slices.Clone(s.backedUp)
	}
}

func (s *shop) place(count int) (orders []string) {
	for range count {
		time.Sleep(time.Duration(s.random.IntN(50)) * time.Millisecond)
		s.orderCount++
		order := fmt.Sprint(s.orderCount)
		s.orders.call("place", order)
		orders = append(orders, order)
	}
	s.surviving = append(s.surviving, orders...)
	return orders
}

// settle waits until all surviving orders are complete. It first places more, which pass through every stream
// behind any event that is being repeated.
func (s *shop) settle() {
	s.place(3)
	await(s.t, func() error {
		err := s.readLedger(s.services...).check(s.surviving, allEffects...)
		if err == nil {
			return nil
		}
		for _, service := range s.services {
			statuses := service.call("status", "").Subscriptions
			s.followAdvice(service, statuses)
			err = fmt.Errorf("%w\n%s: %s", err, service.name, toJSON(s.t, statuses))
		}
		return err
	})
	clear(s.troubles)
	s.log("all orders are complete")
}

func (s *shop) readLedger(services ...*service) ledger {
	l := ledger{}
	for _, service := range services {
		l.add(s.t, service.call("effects", "").Effects)
	}
	return l
}

// loseUnreadEvents removes events that payments has not read from both the log and the stream of orders.
// Payments must then stop until an operator accepts the gap, and inventory, which lacks nothing, must continue.
func (s *shop) loseUnreadEvents() {
	awaitReserved := func(orders []string) {
		await(s.t, func() error { return s.readLedger(s.orders).check(orders, "StockReserved") })
	}

	s.payments.kill()
	lost := s.place(3)
	s.surviving = s.surviving[:len(s.surviving)-len(lost)]
	awaitReserved(lost)
	s.orders.awaitTimers()
	s.orders.prune()
	awaitReserved(s.place(1)) // So inventory has read all that was pruned.
	deleteStream(s.t, s.cluster.admin, "orders")
	later := s.place(3)
	awaitReserved(later)

	s.payments.start()
	await(s.t, func() error {
		if status := s.payments.call("status", "").Subscriptions[0]; status.State != subscription.Gap {
			return fmt.Errorf("payments reports no gap: %+v", status)
		}
		return nil
	})
	effects := s.readLedger(s.payments)
	for _, order := range slices.Concat(lost, later) {
		require.Empty(s.t, effects[order], "order %s is in the gap or after it", order)
	}

	s.payments.call("accept", "orders")
	s.settle()

	const eventsPerOrder = 3 // OrderCreated, ReminderDue and PaymentRequested
	givenUp := s.payments.call("status", "").Subscriptions[0].GivenUp
	require.GreaterOrEqual(s.t, int(givenUp), eventsPerOrder*len(lost))
}
