package webhook

import (
	"context"
	"fmt"
	"net/http"

	"outlog/internal/deliver/network"
)

// CheckPing returns an error if Ping would refuse the address without connecting.
func CheckPing(key, address string) error {
	_, err := newHTTPClient(key, address, "", network.Network{})
	return err
}

// Ping sends one GET under the address rules, and returns an error unless the answer is 2xx. key names
// the setting that has the address. Errors quote neither the path nor the response.
func Ping(ctx context.Context, key, address string) error {
	c, err := newHTTPClient(key, address, "", network.Network{})
	if err != nil {
		return err
	}
	defer c.close()
	resp, err := c.do(ctx, func() *http.Request {
		return &http.Request{Method: http.MethodGet, URL: c.url, Header: http.Header{"User-Agent": {"outlog"}}}
	})
	if err == nil && resp.StatusCode/100 != 2 {
		err = fmt.Errorf("answered %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return err
}
