package copier

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"
)

// stallTimeout is how long a request may make no progress. A transfer as a whole may take any time.
const stallTimeout = 30 * time.Second

var errStalled = errors.New("the request was cancelled, because it made no progress")

// stallGuard is a transport that cancels a request which neither sends nor receives. The SDK then repeats it.
type stallGuard struct {
	next    http.RoundTripper
	timeout time.Duration
}

func (g stallGuard) RoundTrip(request *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(request.Context())
	timer := time.AfterFunc(g.timeout, func() { cancel(errStalled) })
	defer timer.Stop()

	request = request.WithContext(ctx)
	if request.Body != nil && request.Body != http.NoBody {
		request.Body = &sentBody{ReadCloser: request.Body, onProgress: func() { timer.Reset(g.timeout) }}
	}

	response, err := g.next.RoundTrip(request)
	if err != nil {
		cancel(nil)
		return nil, err
	}
	response.Body = &receivedBody{ReadCloser: response.Body, timeout: g.timeout, cancel: cancel}
	return response, nil
}

// sentBody reports progress whenever the transport asks for more, because it has then sent the earlier part.
type sentBody struct {
	io.ReadCloser
	onProgress func()
}

func (b *sentBody) Read(p []byte) (int, error) {
	b.onProgress()
	return b.ReadCloser.Read(p)
}

// receivedBody limits each read. The time between two reads is the caller's own.
type receivedBody struct {
	io.ReadCloser
	timeout time.Duration
	cancel  context.CancelCauseFunc
}

func (b *receivedBody) Read(p []byte) (int, error) {
	timer := time.AfterFunc(b.timeout, func() { b.cancel(errStalled) })
	defer timer.Stop()
	return b.ReadCloser.Read(p)
}

func (b *receivedBody) Close() error {
	defer b.cancel(nil)
	return b.ReadCloser.Close()
}
