package cli

import "outlog/broker"

// natsFlags say where the broker is, and which clients may use it.
type natsFlags struct {
	natsServerFlags
	Listen string `name:"nats-listen" placeholder:"HOST:PORT" help:"Let NATS clients read the stream here, with user outlog and the token; off loopback with certificate and key only."`
}

// natsServerFlags are for commands that read the stream without a running service.
type natsServerFlags struct {
	URL      string `name:"nats-url" placeholder:"URL" help:"Use the NATS servers at these addresses, separated by commas, instead of the embedded one."`
	Replicas int    `name:"nats-replicas" default:"1" placeholder:"N" help:"Servers of the cluster that keep the stream (${default})."`
	Subject  string `name:"nats-subject" default:"outlog" placeholder:"PREFIX" help:"First tokens of every subject (${default})."`
	Name     string `name:"nats-name" placeholder:"NAME" help:"Name of the log on the NATS servers, for credentials that allow only the stream OUTLOG_NAME and answers to _INBOX_NAME."`
	Creds    string `name:"nats-creds" placeholder:"FILE" help:"Credentials for the NATS servers."`
	Token    string `name:"nats-token" placeholder:"TOKEN" help:"Token for the NATS servers, or of clients of the embedded one."`
	CA       string `name:"nats-ca" placeholder:"FILE" help:"Certificates that vouch for the NATS servers, or for clients of the embedded one."`
	Cert     string `name:"nats-cert" placeholder:"FILE" help:"Certificate shown to the NATS servers, or to clients of the embedded one."`
	Key      string `name:"nats-key" placeholder:"FILE" help:"Key of that certificate."`
}

func (f natsServerFlags) options() broker.NATS {
	return broker.NATS{URL: f.URL, Replicas: f.Replicas, Subject: f.Subject, Name: f.Name, Creds: f.Creds, Token: f.Token, CA: f.CA, Cert: f.Cert, Key: f.Key}
}

// broker returns the options of the node's own broker. With upstream set and no URL, the
// credentials are for headquarters.
func (f natsFlags) broker(upstream bool) broker.NATS {
	o := f.natsServerFlags.options()
	if upstream && f.URL == "" {
		o.Creds = ""
	}
	o.Listen = f.Listen
	return o
}

// onlyServer drops the settings for clients of the embedded server: a command that
// starts the server briefly accepts no clients.
func (f natsServerFlags) onlyServer() broker.NATS {
	if f.URL == "" {
		return broker.NATS{Subject: f.Subject}
	}
	return f.options()
}
