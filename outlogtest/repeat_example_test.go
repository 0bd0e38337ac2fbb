package outlogtest_test

import (
	"context"
	"crypto/rand"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outlogtest"
)

// fakeBank ignores a charge whose idempotency key it knows.
type fakeBank struct {
	mu   sync.Mutex
	keys map[string]bool
}

func (b *fakeBank) Charge(key string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.keys == nil {
		b.keys = map[string]bool{}
	}
	b.keys[key] = true
	return nil
}

func (b *fakeBank) Charges() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.keys)
}

func TestOrderIsChargedOnce(t *testing.T) {
	var bank fakeBank
	charge := orderPlaced.Do(func(_ context.Context, e consumer.Event[placedOrder]) error {
		return bank.Charge(e.ID) // With bank.Charge(rand.Text()), the test fails with two charges.
	})
	n := outlogtest.New(t, outlogtest.RepeatHandlers(),
		outlogtest.Handle(consumer.Options{Name: "billing", Start: consumer.Beginning, Routes: []consumer.Route{charge}}))
	n.MustAppend(orderPlaced.Event("1", placedOrder{"tea"}))
	n.Drain(t.Context())
	require.Equal(t, 1, bank.Charges())
}

func TestRandomKeyChargesTwice(t *testing.T) {
	var bank fakeBank
	charge := orderPlaced.Do(func(context.Context, consumer.Event[placedOrder]) error { return bank.Charge(rand.Text()) })
	n := newRepeating(t, withConsumer("billing", charge))

	n.MustAppend(orderPlaced.Event("1", placedOrder{"tea"}))
	n.Drain(t.Context())

	require.Equal(t, 2, bank.Charges())
}
