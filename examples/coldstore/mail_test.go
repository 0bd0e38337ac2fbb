package main

import (
	"net"
	"net/http"
	"net/textproto"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outlogtest"
	"outlog/store"
)

// startMailServer listens on loopback. It refuses each address with "typo", and passes the other mails on.
func startMailServer(t *testing.T) (server mailServer, mails chan string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })

	mails = make(chan string, 10)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go serveSMTP(textproto.NewConn(conn), mails)
		}
	}()
	return mailServer(listener.Addr().String()), mails
}

func serveSMTP(conn *textproto.Conn, mails chan<- string) {
	defer conn.Close()

	for reply := "220 ready"; conn.PrintfLine("%s", reply) == nil; {
		command, err := conn.ReadLine()
		switch {
		case err != nil, command == "QUIT":
			return
		case strings.Contains(command, "typo"):
			reply = "550 no such user"
		case command == "DATA":
			_ = conn.PrintfLine("354 go ahead")
			mail, _ := conn.ReadDotBytes()
			mails <- string(mail)
			reply = "250 queued"
		default:
			reply = "250 ok"
		}
	}
}

func TestRefusedMailBlocksNoLaterWarning(t *testing.T) {
	server, mails := startMailServer(t)
	m := &monitor{sendMail: server.send}
	options := nodeOptions("", "")
	options.Schedules = nil // The test stores the only reading.
	n := outlogtest.New(t, outlogtest.With(options), outlogtest.Setup(m.setUp))
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `INSERT INTO readings (at, celsius) VALUES (unixepoch() + 3600, 8.04)`)
		return err
	}))

	for _, address := range []string{"typo@example.com", "ada@example.com"} {
		request(t, m, http.MethodPost, "/address", url.Values{"address": {address}})
		n.Drain(t.Context())
	}

	require.Len(t, mails, 1)
	mail := <-mails
	require.Contains(t, mail, "To: ada@example.com\n")
	require.Contains(t, mail, "\n\nThe cold store had 8.04 °C")
	require.Contains(t, request(t, m, http.MethodGet, "/", nil), "no such user")
}
