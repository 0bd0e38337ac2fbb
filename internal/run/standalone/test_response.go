package standalone

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"

	"outlog/internal/cli"
	"outlog/internal/deliver/webhook"
	"outlog/internal/run/settings"
)

// testResponseCmd is run by the test helpers in clients/, for a target that has `success` or
// `outcome`.
type testResponseCmd struct {
	Target string `arg:"" help:"Name of a target in the file."`
	File   string `default:"outlog.yaml" placeholder:"FILE" help:"Configuration file of the project."`
}

// testResponse is the input of test-response.
type testResponse struct {
	Method  string            `json:"method"`
	Status  int               `json:"status"`
	Headers map[string]string `json:"headers"`
	Body    []byte            `json:"body"`
}

// Run reads a response from stdin, and prints why the target does not count it as delivered. It
// prints nothing for a success.
func (c *testResponseCmd) Run(out cli.Output) error {
	var r testResponse
	if err := json.NewDecoder(os.Stdin).Decode(&r); err != nil {
		return fmt.Errorf("read the response: %w", err)
	}

	config, _, err := settings.LoadTest(settings.TestOptions{
		File:                c.File,
		Target:              c.Target,
		Origin:              "http://127.0.0.1",
		AllowMissingSecrets: true,
	})
	if err != nil {
		return err
	}

	header := http.Header{}
	for name, value := range r.Headers {
		header.Set(name, value)
	}
	result, err := testWebhook(config).ClassifyResponse(r.Method, r.Status, header, r.Body)
	if err != nil {
		return err
	}
	if !result.OK() {
		_, err = fmt.Fprint(out.Out, result.Status)
	}
	return err
}

// testWebhook returns the one target of settings.LoadTest.
func testWebhook(c *settings.Config) *webhook.Webhook { return c.Targets[0].To.(*webhook.Webhook) }
