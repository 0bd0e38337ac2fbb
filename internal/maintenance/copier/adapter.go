package copier

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"io"
	"net/http"
	"sync/atomic"
)

// storeAdapter is a transport that adds what Litestream's client of S3 has no option for.
type storeAdapter struct {
	next        http.RoundTripper
	isVersioned *atomic.Bool // It is set by each upload of a whole object.
}

func (a storeAdapter) RoundTrip(request *http.Request) (*http.Response, error) {
	query := request.URL.Query()
	if query.Has("list-type") {
		return a.list(request)
	}
	if query.Has("partNumber") && request.Header.Get("X-Amz-Sdk-Checksum-Algorithm") == "" {
		return a.uploadPart(request)
	}

	response, err := a.next.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if request.Method == http.MethodPut && !query.Has("partNumber") && response.StatusCode == http.StatusOK {
		version := response.Header.Get("X-Amz-Version-Id")
		a.isVersioned.Store(version != "" && version != "null")
	}
	return response, nil
}

// list reads the whole response, because the SDK repeats a request that fails, but not a response that is cut off.
func (a storeAdapter) list(request *http.Request) (*http.Response, error) {
	response, err := a.next.RoundTrip(request)
	if err != nil {
		return nil, err
	}

	body, err := readAndClose(response.Body)
	if err != nil {
		return nil, err
	}
	response.Body = io.NopCloser(bytes.NewReader(body))
	return response, nil
}

// uploadPart repeats a refused part with a checksum, which Object Lock requires. The first attempt has none, because
// the request is signed already, and a store may refuse a header that is not.
func (a storeAdapter) uploadPart(request *http.Request) (*http.Response, error) {
	part, err := readAndClose(request.Body)
	if err != nil {
		return nil, err
	}
	withBody := func() *http.Request {
		attempt := request.Clone(request.Context())
		attempt.Body = io.NopCloser(bytes.NewReader(part))
		return attempt
	}

	response, err := a.next.RoundTrip(withBody())
	if err != nil || response.StatusCode != http.StatusBadRequest {
		return response, err
	}
	_ = response.Body.Close()

	sum := md5.Sum(part)
	second := withBody()
	second.Header.Set("Content-MD5", base64.StdEncoding.EncodeToString(sum[:]))
	return a.next.RoundTrip(second)
}

func readAndClose(body io.ReadCloser) ([]byte, error) {
	defer body.Close()
	return io.ReadAll(body)
}
