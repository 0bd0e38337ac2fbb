package process

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"outlog/internal/base/platform"
)

// otlpClient sends spans over OTLP/HTTP, in Protobuf. It replaces otlptracehttp as the
// client of the SDK's exporter, because that package links 2 MB of gRPC code
// without using it. There are no retries: spans that are not accepted are lost, so
// that a stop does not wait for a collector that is not there.
type otlpClient struct {
	client *http.Client
	url    string
	header http.Header
}

// otlpVariable returns the name and the value of the environment variable for one of the exporter's
// settings. The variable for traces takes precedence over the general one.
func otlpVariable(name string) (variable, value string) {
	variable = "OTEL_EXPORTER_OTLP_TRACES_" + name
	if value = os.Getenv(variable); value == "" {
		variable = "OTEL_EXPORTER_OTLP_" + name
		value = os.Getenv(variable)
	}
	return variable, value
}

// otlpURL returns the URL to which spans are sent, and whether a variable sets it. If that variable
// is invalid, otlpURL returns the default URL together with an errTracingVariable.
func otlpURL() (u *url.URL, isSet bool, err error) {
	defaultURL := &url.URL{Scheme: "http", Host: "localhost:4318", Path: "/v1/traces"}
	variable, endpoint := otlpVariable("ENDPOINT")
	if endpoint == "" {
		return defaultURL, false, nil
	}

	u, ok := parseHTTPURL(endpoint)
	if !ok {
		return defaultURL, true, fmt.Errorf("%w: %s must be an http or https URL", errTracingVariable, variable)
	}
	if variable == otlpTraces {
		return u, true, nil
	}
	return u.JoinPath("v1", "traces"), true, nil // The general variable holds only a base URL.
}

// parseHTTPURL parses a URL, and reports whether it is an http or https URL with a host.
func parseHTTPURL(text string) (*url.URL, bool) {
	u, err := url.Parse(text)
	if err != nil {
		return nil, false
	}
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	return u, isHTTP && u.Host != ""
}

// newOTLPClient configures a client from the environment. It always returns a working client. The
// error lists the invalid variables that it has ignored, each as an errTracingVariable.
func newOTLPClient() (*otlpClient, error) {
	var errs []error
	ignore := func(variable, reason string) {
		errs = append(errs, fmt.Errorf("%w: %s %s", errTracingVariable, variable, reason))
	}

	variable, protocol := otlpVariable("PROTOCOL")
	if protocol != "" && protocol != "http/protobuf" {
		ignore(variable, "must be http/protobuf; other protocols are not supported")
	}

	endpoint, _, err := otlpURL()
	errs = append(errs, err)

	variable, text := otlpVariable("TIMEOUT")
	timeout, ok := parseTimeout(text)
	if !ok {
		ignore(variable, "must be a number of milliseconds")
	}

	variable, text = otlpVariable("HEADERS")
	header, ok := parseHeaders(text)
	if !ok {
		ignore(variable, "must be name=value, separated by commas, with % escapes")
	}
	header.Set("Content-Type", "application/x-protobuf")

	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.TLSClientConfig, err = otlpTLS()
	errs = append(errs, err)

	client := &http.Client{
		Transport: transport,
		Timeout:   timeout,
		// Following a redirect could leak the headers.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return &otlpClient{client: client, url: endpoint.String(), header: header}, errors.Join(errs...)
}

// parseTimeout parses a positive number of milliseconds. It returns the default of 10 s if the text
// is empty or invalid.
func parseTimeout(text string) (timeout time.Duration, valid bool) {
	const defaultTimeout = 10 * time.Second
	if text == "" {
		return defaultTimeout, true
	}

	millis, err := strconv.Atoi(text)
	if err != nil {
		return defaultTimeout, false
	}
	if millis <= 0 {
		return defaultTimeout, false
	}
	return time.Duration(millis) * time.Millisecond, true
}

// parseHeaders parses a list such as "a=1,b=x%20y". If any entry is invalid, it returns an empty
// header and false.
func parseHeaders(text string) (http.Header, bool) {
	header := http.Header{}
	for entry := range strings.SplitSeq(text, ",") {
		if strings.TrimSpace(entry) == "" {
			continue
		}

		name, escapedValue, found := strings.Cut(entry, "=")
		name = strings.TrimSpace(name)
		if !found || name == "" {
			return http.Header{}, false
		}
		value, err := url.PathUnescape(strings.TrimSpace(escapedValue))
		if err != nil {
			return http.Header{}, false
		}
		header.Set(name, value)
	}
	return header, true
}

// otlpTLS returns the exporter's trusted roots and client certificate.
func otlpTLS() (*tls.Config, error) {
	config := &tls.Config{}
	if variable, file := otlpVariable("CERTIFICATE"); file != "" {
		pem, err := platform.ReadPEM(file)
		if err != nil {
			return config,
				fmt.Errorf("%w: %s must be a file with certificates in PEM: %v", errTracingVariable, variable, err)
		}
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(pem) {
			return config, fmt.Errorf("%w: %s must be a file with certificates in PEM", errTracingVariable, variable)
		}
		config.RootCAs = roots
	}

	variable, file := otlpVariable("CLIENT_CERTIFICATE")
	_, key := otlpVariable("CLIENT_KEY")
	if file != "" || key != "" {
		pair, err := platform.ReadKeyPair(file, key)
		if err != nil {
			return config, fmt.Errorf("%w: %s and its key must be files in PEM: %w", errTracingVariable, variable, err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// Start does nothing, because uploads connect on demand.
func (c *otlpClient) Start(context.Context) error { return nil }

// Stop closes the idle connections.
func (c *otlpClient) Stop(context.Context) error {
	c.client.CloseIdleConnections()
	return nil
}

// UploadTraces makes one attempt to send spans. It encodes a TracesData in place of OTLP's request
// type. Both have the same wire format: one repeated field with the same type and number.
func (c *otlpClient) UploadTraces(ctx context.Context, spans []*tracepb.ResourceSpans) error {
	body, err := proto.Marshal(&tracepb.TracesData{ResourceSpans: spans})
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = c.header.Clone()

	resp, err := c.client.Do(req)
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err // The error is logged, so drop the URL, which may hold a secret.
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	// Read the body, so that the connection can be reused.
	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, 64<<10))
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("the collector answers %s", resp.Status)
	}
	return nil
}
