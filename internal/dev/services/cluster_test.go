package services

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
)

// runServer is `nats-server -c configFile`.
func runServer(configFile string) error {
	opts, err := server.ProcessConfigFile(configFile)
	if err != nil {
		return err
	}
	s, err := server.NewServer(opts)
	if err != nil {
		return err
	}
	s.ConfigureLogger()
	s.Start()

	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

// startServer starts a NATS server with JetStream and further settings.
func startServer(t testing.TB, address, settings string) (p *process, logFile string) {
	dir := t.TempDir()
	configFile, logFile := filepath.Join(dir, "nats.conf"), filepath.Join(dir, "nats.log")
	config := fmt.Sprintf("listen: %q\nlog_file: %q\nlogtime: true\njetstream { store_dir: %q }\n%s", address, logFile, dir, settings)
	require.NoError(t, os.WriteFile(configFile, []byte(config), 0o600))
	return startProcess(t, "server", configFile), logFile
}

// connect returns a client once JetStream responds.
func connect(t testing.TB, url string, opts ...nats.Option) jetstream.JetStream {
	opts = append(opts, nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1), nats.ReconnectWait(pollInterval), nats.ReconnectJitter(0, 0))
	conn, err := nats.Connect(url, opts...)
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(time.Second))
	require.NoError(t, err)

	await(t, func() error {
		_, err := js.AccountInfo(context.Background())
		return err
	})
	return js
}

// deleteStream deletes a service's stream, as an administrator.
func deleteStream(t testing.TB, js jetstream.JetStream, service string) {
	await(t, func() error {
		err := js.DeleteStream(context.Background(), "OUTLOG_"+service)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil
		}
		return err
	})
}

// cluster is three servers that require TLS, with one user for each service.
type cluster struct {
	servers     []*process
	addresses   []string
	logFiles    []string
	certificate string
	admin       jetstream.JetStream
}

const clusterSettings = `
server_name: server%[1]d
tls { cert_file: %[2]q, key_file: %[3]q, timeout: 60 }
authorization { timeout: 60, users: [%[4]s] }
cluster {
	name: shop
	listen: %[5]q
	routes: ["nats://%[6]s"]
	tls { cert_file: %[2]q, key_file: %[3]q, ca_file: %[2]q, timeout: 60 }
}`

func startCluster(t *testing.T) *cluster {
	users := fmt.Sprintf("{ user: admin, password: %q }", secret)
	for _, service := range serviceNames {
		users += fmt.Sprintf(`, { user: %[1]s, password: %[2]q, permissions: { publish: ["%[3]s"], subscribe: "_INBOX_%[1]s.>" } }`,
			service, secret, strings.Join(allowedSubjects(service), `", "`))
	}

	certificate, key := testkit.SelfSigned(t, "cluster")
	c := &cluster{certificate: certificate}
	routes := []string{testkit.FreeAddress(t), testkit.FreeAddress(t), testkit.FreeAddress(t)}
	for i, route := range routes {
		address := testkit.FreeAddress(t)
		p, logFile := startServer(t, address, fmt.Sprintf(clusterSettings, i, certificate, key, users, route, strings.Join(routes, `", "nats://`)))
		c.servers = append(c.servers, p)
		c.addresses = append(c.addresses, address)
		c.logFiles = append(c.logFiles, logFile)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.logs(t))
		}
	})

	c.admin = connect(t, c.url("admin"), nats.RootCAs(certificate))
	return c
}

// allowedSubjects returns what a service may publish to. It can write its own stream, and only read its sources'.
func allowedSubjects(service string) []string {
	const own = `NAME.> $JS.API.STREAM.*.OUTLOG_NAME $JS.API.STREAM.MSG.GET.OUTLOG_NAME
		$JS.API.CONSUMER.*.OUTLOG_NAME.> $JS.API.CONSUMER.MSG.NEXT.OUTLOG_NAME.> $JS.ACK.OUTLOG_NAME.>`
	const ofSource = `$JS.API.STREAM.INFO.OUTLOG_NAME $JS.API.STREAM.MSG.GET.OUTLOG_NAME
		$JS.API.CONSUMER.CREATE.OUTLOG_NAME.> $JS.API.CONSUMER.MSG.NEXT.OUTLOG_NAME.> $JS.API.CONSUMER.DELETE.OUTLOG_NAME.>`

	subjects := strings.ReplaceAll(own, "NAME", service)
	for _, source := range sources[service] {
		subjects += " " + strings.ReplaceAll(ofSource, "NAME", source)
	}
	return strings.Fields(subjects)
}

func (c *cluster) url(user string) string {
	prefix := "tls://" + user + ":" + secret + "@"
	return prefix + strings.Join(c.addresses, ","+prefix)
}

func (c *cluster) natsOptions(service string) broker.NATS {
	return broker.NATS{URL: c.url(service), CA: c.certificate, Name: service, Subject: service, Replicas: len(c.servers)}
}

func (c *cluster) logs(t *testing.T) (all string) {
	for _, file := range c.logFiles {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		all += string(text)
	}
	return all
}
