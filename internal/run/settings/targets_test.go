package settings

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/network"
	"outlog/internal/deliver/webhook"
	"outlog/internal/run/mqtt"
)

// TestConnectionKeys: each key of a connection reaches its field, and its secrets are not shown.
func TestConnectionKeys(t *testing.T) {
	t.Setenv("ERP_HOST", "erp.example")
	t.Setenv("ID", "shop")
	t.Setenv("SECRET", "correct-horse")
	c := mustLoad(t, `deliver:
  erp: { webhook: "https://${ERP_HOST}", proxy: "http://me:hunter2@proxy.corp:3128", token_url: "https://id.example/token",
    client_id: env:ID, client_secret: env:SECRET, scopes: [a, b], audience: erp, allow: 10.0.0.0/8 }
  iot: { mqtt: "mqtt://broker.example", topic: "shop/{type}", username: me, password: env:SECRET, client_id: env:ID, allow: 10.0.0.0/8 }
`)
	network := network.Network{Allow: []string{"10.0.0.0/8"}}
	require.Equal(t, &webhook.Webhook{URL: "https://erp.example", URLSecrets: []string{"erp.example"}, Proxy: "http://me:hunter2@proxy.corp:3128", Network: network,
		OAuth2: webhook.OAuth2{TokenURL: "https://id.example/token", ClientID: "shop", ClientSecret: "correct-horse", Scopes: []string{"a", "b"}, Audience: "erp"}}, c.Targets[0].To)
	require.Equal(t, &mqtt.MQTT{URL: "mqtt://broker.example", Topic: "shop/{type}", Username: "me", Password: "correct-horse", ClientID: "shop", Network: network}, c.Targets[1].To)
	require.Equal(t, "webhook at https://${ERP_HOST}", c.Targets[0].Describe().Text)
	for _, s := range c.Settings() {
		require.NotRegexp(t, "hunter2|correct-horse", s.Value, s.Name)
	}
}

func TestOutcomeAndRate(t *testing.T) {
	const hook = "deliver: { a: { webhook: 'https://a.example', "
	target := mustLoad(t, hook+"outcome: { 409: delivered, 4xx: dead }, rate: 5 requests/s, burst: 20 } }").Targets[0]
	require.Equal(t, map[string]string{"409": "delivered", "4xx": "dead"}, webhookOf(&target).Outcomes)
	require.Equal(t, []any{5.0, true, 20}, []any{target.Rate.PerSecond, target.Rate.CountsRequests, target.Rate.Burst})
	target = mustLoad(t, hook+"outcome: .body.next } }").Targets[0]
	require.Equal(t, ".body.next", webhookOf(&target).Outcome)

	for keys, want := range map[string]string{
		"burst: 20":            "burst: it has no effect without rate",
		"rate: 1/s, burst: 0":  "burst: must be 1 to",
		"outcome: { 409: ok }": "outcome.409: must be delivered",
	} {
		_, err := load(t, hook+keys+" } }")
		require.ErrorContains(t, err, want)
	}
}

func TestURLsByType(t *testing.T) {
	t.Setenv("ADDRESS", "https://a.example/k3y")
	const hook = "deliver: { a: { webhook: { Made: env:ADDRESS, 'user.*': 'https://a.example/hunter2' }, "
	c := mustLoad(t, hook+"types: [Made, 'user.d*'] } }")
	require.Empty(t, c.Warnings)
	require.Equal(t, &webhook.Webhook{URLSecrets: []string{"https://a.example/k3y"},
		URLs: map[string]string{"Made": "https://a.example/k3y", "user.*": "https://a.example/hunter2"}}, c.Targets[0].To)
	require.Equal(t, "webhook at https://a.example", c.Targets[0].Describe().Text)
	require.NotRegexp(t, "k3y|hunter2", fmt.Sprint(c.Settings()))

	test, _, err := LoadTest(TestOptions{File: c.File, Target: "a", Origin: "http://127.0.0.1:1"})
	require.NoError(t, err)
	require.Equal(t, map[string]string{"Made": "http://127.0.0.1:1/k3y", "user.*": "http://127.0.0.1:1/hunter2"}, webhookOf(&test.Targets[0]).URLs)

	for keys, want := range map[string]string{"attempts: 3": `add the entry "*"`, "types: [Made, 'user*']": `covers "user*"`, "types: user.made": `leave out "Made"`} {
		require.Contains(t, fmt.Sprint(mustLoad(t, hook+keys+" } }").Warnings), want)
	}
	mustLoad(t, hook+"batch: 10 } }")
	for text, want := range map[string]string{
		"deliver: { a: { webhook: { A: 'https://a.example', B: 'https://a.example:8443' } } }": "webhook.B: all URLs of a target must have the same",
		"deliver: { a: { webhook: { A: 'http://a.example' } } }":                               "webhook.A: plain http",
		"heartbeat: { webhook: { A: 'https://a.example' } }":                                   "expected one URL",
	} {
		_, err := load(t, text)
		require.ErrorContains(t, err, want)
	}
}

func TestSharedClientID(t *testing.T) {
	const first = "deliver: { a: { mqtt: 'mqtts://a.example', client_id: shop }, b: "
	require.Contains(t, fmt.Sprint(mustLoad(t, first+"{ mqtt: 'mqtts://a.example', client_id: shop } }").Warnings), "disconnect each other")
	require.Empty(t, mustLoad(t, first+"{ mqtt: 'mqtts://b.example', client_id: shop } }").Warnings)
	require.Empty(t, mustLoad(t, first+"{ mqtt: 'mqtts://a.example', client_id: till } }").Warnings)
}
