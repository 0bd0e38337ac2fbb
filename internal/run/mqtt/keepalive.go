package mqtt

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"sync/atomic"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho/log"

	"outlog/internal/base/retry"
)

const (
	pingInterval = 30 * time.Second

	// maxKeepAlive stays below the limit of about 20 minutes that hosted brokers have.
	maxKeepAlive = 19 * time.Minute
)

// keepAliveSeconds returns the keep-alive to request from the broker. A broker closes a connection after
// 1.5 keep-alives without a complete packet. That must cover the time since the last ping, and a message
// that takes its whole timeout.
func keepAliveSeconds(timeout time.Duration) uint16 {
	needed := (pingInterval + timeout) * 2 / 3
	return uint16(math.Ceil(min(max(needed, pingInterval), maxKeepAlive).Seconds()))
}

var errNoPingResponse = errors.New("the broker has not responded to a ping")

// pinger implements paho.Pinger. Unlike the library's pinger, it expects no response to a ping that may
// wait behind a message on a slow link. That message's timeout then detects a dead connection.
type pinger struct {
	publishes   *atomic.Int32 // the number in flight
	hasReceived atomic.Bool   // whether any packet has arrived since the last ping
}

// Run sends pings until ctx ends, and returns an error if the connection is dead. The broker may have
// replaced the requested keepAlive, which is in seconds.
func (p *pinger) Run(ctx context.Context, conn net.Conn, keepAlive uint16) error {
	interval := pingInterval
	if keepAlive > 0 {
		interval = min(interval, time.Duration(keepAlive)*time.Second)
	}

	isResponseDue := false
	for retry.Sleep(ctx, interval) {
		hasReceived := p.hasReceived.Swap(false)
		if isResponseDue && !hasReceived {
			return errNoPingResponse
		}

		if _, err := packets.NewControlPacket(packets.PINGREQ).WriteTo(conn); err != nil {
			return fmt.Errorf("send a ping: %w", err)
		}
		isResponseDue = p.publishes.Load() == 0
	}
	return nil
}

func (p *pinger) PacketReceived()   { p.hasReceived.Store(true) }
func (*pinger) PingResp()           {} // PacketReceived is called for it too.
func (*pinger) PacketSent()         {}
func (*pinger) SetDebug(log.Logger) {}
