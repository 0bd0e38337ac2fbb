package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/smtp"
	"net/textproto"
	"time"

	"outlog/consumer"
)

const sender = "coldstore@example.com"

// mailServer is the address of an SMTP server that needs no login, such as a local relay.
type mailServer string

// send hands a mail to the server. If the server refuses it for good, outlog does not retry it.
func (s mailServer) send(ctx context.Context, to, text string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", string(s))
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })() // net/smtp takes no context.

	err = transmit(conn, hostName(string(s)), to, text)
	if reply, isReply := errors.AsType[*textproto.Error](err); isReply && reply.Code >= 500 {
		return consumer.Permanent(err)
	}
	return err
}

func transmit(conn net.Conn, host, to, text string) error {
	client, err := smtp.NewClient(conn, host)
	if err != nil {
		return err
	}
	if hasTLS, _ := client.Extension("STARTTLS"); hasTLS && host != "localhost" {
		if err := client.StartTLS(&tls.Config{ServerName: host}); err != nil {
			return err
		}
	}

	if err := client.Mail(sender); err != nil {
		return err
	}
	if err := client.Rcpt(to); err != nil {
		return err
	}
	message, err := client.Data()
	if err != nil {
		return err
	}

	const format = "From: %s\nTo: %s\nDate: %s\nSubject: Cold store\nMIME-Version: 1.0\n" +
		"Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n%s\n"
	if _, err := fmt.Fprintf(message, format, sender, to, time.Now().Format(time.RFC1123Z), text); err != nil {
		return err
	}
	if err := message.Close(); err != nil {
		return err
	}

	_ = client.Quit() // The server has accepted the mail.
	return nil
}
