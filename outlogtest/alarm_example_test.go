package outlogtest_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/manage"
	"outlog/outlogtest"
)

func TestPackerOutageSendsAnAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isBack atomic.Bool
		packer := func() error {
			if !isBack.Load() {
				return consumer.Outage(errors.New("the packer is away"))
			}
			return nil
		}
		n := outlogtest.New(t, outlogtest.Schema(shopTables), outlogtest.Handle(parcels(packer)))
		messages := make(chan manage.Message, 10)
		send := func(_ context.Context, m manage.Message) error {
			messages <- m
			return nil
		}
		require.NoError(t, manage.Notify(n.Node, manage.NotifyOptions{Send: send}))

		n.MustAppend(orderPlaced.Event("1", placedOrder{"tea"}))
		time.Sleep(time.Minute)
		require.Len(t, messages, 1)
		require.Contains(t, (<-messages).Text, "the packer is away")

		isBack.Store(true)
		time.Sleep(2 * time.Minute)
		require.Len(t, messages, 1)
		require.True(t, (<-messages).AllClear)
	})
}
