package webhook

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"

	"outlog/internal/base/platform"
	"outlog/internal/deliver/network"
)

// doWithOwnTransport sends a request through the program's transport. Its errors lose the URL's path and query,
// which may be secret.
func (c *httpClient) doWithOwnTransport(ctx context.Context, req *http.Request) (response, error) {
	var isConnecting atomic.Bool
	trace := &httptrace.ClientTrace{
		GetConn: func(string) { isConnecting.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { isConnecting.Store(false) },
	}

	resp, err := c.roundTrip(req.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if err == nil {
		return resp, nil
	}

	// An http.Transport reports its connections. For any other, only a failed dial proves that no server has the request.
	netErr, isNetErr := errors.AsType[*net.OpError](err)
	isUnreachable := isConnecting.Load() || (isNetErr && netErr.Op == "dial")

	err = errors.New(withoutPathAndQuery(network.ExplainError(cmp.Or(context.Cause(ctx), err)).Error(), req.URL))
	if isUnreachable {
		return response{}, &unreachableError{err}
	}
	return response{}, err
}

// roundTrip calls the program's transport, and reads the body. A panic of that code becomes an error.
func (c *httpClient) roundTrip(req *http.Request) (resp response, err error) {
	defer func() {
		if recovered := recover(); recovered != nil {
			err = fmt.Errorf("the Transport has panicked: %v", recovered)
		}
	}()

	if resp.Response, err = c.ownTransport.RoundTrip(req); err != nil {
		return response{}, platform.Inspectable(err)
	}
	if resp.Response == nil {
		return response{}, errors.New("the Transport has returned neither a response nor an error")
	}

	if body := resp.Body; body != nil { // A fake may leave it out.
		defer body.Close()
		resp.body, err = io.ReadAll(io.LimitReader(body, c.maxBodyBytes))
		resp.bodyErr = platform.Inspectable(err)
	}
	return resp, nil
}

func withoutPathAndQuery(text string, u *url.URL) string {
	text = strings.ReplaceAll(text, u.String(), u.Scheme+"://"+u.Host)
	for _, part := range []string{u.RawQuery, u.EscapedPath(), u.Path} {
		if len(part) > 1 {
			text = strings.ReplaceAll(text, part, "…")
		}
	}
	return text
}
