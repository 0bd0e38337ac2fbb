package mqtt

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/stretchr/testify/require"
)

func TestPinger(t *testing.T) {
	const runTime = 10*time.Minute + time.Second
	for _, tc := range []struct {
		name      string
		keepAlive uint16
		publishes int32
		responds  bool
		wantPings int32
		wantErr   error
	}{
		{name: "keeps an idle connection alive", keepAlive: 600, responds: true, wantPings: 20},
		{name: "follows a broker's shorter keep-alive", keepAlive: 10, responds: true, wantPings: 60},
		{name: "ends a dead idle connection", keepAlive: 600, wantPings: 1, wantErr: errNoPingResponse},
		{name: "leaves a slow message to its timeout", keepAlive: 600, publishes: 1, wantPings: 20},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := &pinger{publishes: new(atomic.Int32)}
				p.publishes.Store(tc.publishes)
				client, broker := net.Pipe()
				defer client.Close()
				var pings atomic.Int32
				go func() {
					for {
						if _, err := packets.ReadPacket(broker); err != nil {
							return
						}
						pings.Add(1)
						if tc.responds {
							p.PacketReceived()
						}
					}
				}()
				ctx, cancel := context.WithTimeout(t.Context(), runTime)
				defer cancel()

				err := p.Run(ctx, client, tc.keepAlive)

				require.Equal(t, tc.wantErr, err)
				require.Equal(t, tc.wantPings, pings.Load())
			})
		})
	}
}

func TestBrokerWaitsForAMessageWithinItsTimeout(t *testing.T) {
	for _, timeout := range []time.Duration{time.Second, 30 * time.Second, 28 * time.Minute} {
		brokerWaits := time.Duration(keepAliveSeconds(timeout)) * time.Second * 3 / 2
		require.GreaterOrEqual(t, brokerWaits, pingInterval+timeout)
	}
}
