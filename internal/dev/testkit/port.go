package testkit

import (
	"net"
	"os"
	"strconv"
	"sync/atomic"

	"github.com/stretchr/testify/require"
)

// FreePort uses ports below those that Linux, macOS and Windows hand out by themselves.
const (
	firstPort = 20_000
	portCount = 12_000
)

// triedPorts keeps a process from reusing a port at once, while an earlier test's client may still
// connect to it.
var triedPorts atomic.Int32

// portUser is a test, or a program that records a released version.
type portUser interface {
	require.TestingT
	Cleanup(func())
}

// FreePort returns a TCP port of 127.0.0.1 on which nothing listens, for a server that cannot be
// given port 0. No other test gets it until this one ends, even in another process: the UDP port
// with the same number serves as a lock.
func FreePort(t portUser) int {
	for range portCount {
		port := firstPort + (os.Getpid()+int(triedPorts.Add(1)))%portCount
		lock, err := net.ListenPacket("udp", loopbackAddress(port))
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = lock.Close() })

		listener, err := net.Listen("tcp", loopbackAddress(port))
		if err != nil {
			continue
		}
		require.NoError(t, listener.Close())
		return port
	}
	require.FailNow(t, "no port is free")
	return 0
}

// FreeAddress returns 127.0.0.1 with a FreePort.
func FreeAddress(t portUser) string {
	return loopbackAddress(FreePort(t))
}

func loopbackAddress(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }
