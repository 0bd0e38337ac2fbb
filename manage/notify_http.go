package manage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"sync/atomic"

	"outlog/internal/health/notify"
)

// This file makes the requests of NotifyOptions.URL and Heartbeat with net/http alone. The webhooks of
// `outlog run` would add several modules to the program.

// maxResponseBytes is enough for a monitor's refusal.
const maxResponseBytes = 1 << 10

// post sends a message.
func post(ctx context.Context, address string, document []byte) error {
	_, err := request(ctx, http.MethodPost, address, document)
	if refusal, ok := errors.AsType[statusError](err); ok && refusal.mayMeanTooLarge() {
		return notify.MaybeTooLarge(err)
	}
	return err
}

// ping sends a heartbeat.
func ping(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, notify.PingTimeout)
	defer cancel()

	response, err := request(ctx, http.MethodGet, address, nil)
	if err != nil {
		return withoutURL(err)
	}
	return notify.RefusalIn(response)
}

// statusError is a response with a status other than 2xx.
type statusError int

func (s statusError) Error() string {
	return fmt.Sprintf("answered %d %s", int(s), http.StatusText(int(s)))
}

// mayMeanTooLarge includes 400, with which ntfy and Discord refuse a long message.
func (s statusError) mayMeanTooLarge() bool {
	return s == http.StatusBadRequest || s == http.StatusRequestEntityTooLarge
}

// request returns the beginning of the response's body. It follows no redirect, because a login page would
// look like a success.
func request(ctx context.Context, method, address string, body []byte) (string, error) {
	var hasResponded atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotFirstResponseByte: func() { hasResponded.Store(true) }})
	req, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Close = true // Requests are minutes apart.
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}

	client := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Do(req)
	if err != nil && hasResponded.Load() { // The error may quote an echo of the secret URL.
		return "", errors.New("the server's response is incomplete, or is not valid HTTP")
	}
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	if response.StatusCode/100 != 2 {
		return "", statusError(response.StatusCode)
	}
	text, _ := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes)) // The status has said that it arrived.
	return string(text), nil
}

// hostOf returns the host of an HTTP URL, and "" for any other text.
func hostOf(address string) string {
	parsed, err := url.Parse(address)
	if err != nil {
		return ""
	}
	if parsed.Scheme != "http" && parsed.Scheme != "https" {
		return ""
	}
	return parsed.Host
}

// withoutURL keeps a secret URL out of the log and the node's health.
func withoutURL(err error) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		return urlErr.Err
	}
	return err
}
