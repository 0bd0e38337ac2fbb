package mqtt

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/placeholder"
)

func TestMQTTSettingsAreChecked(t *testing.T) {
	for want, m := range map[string]MQTT{
		"not an MQTT URL":        {URL: "tcp://localhost", Topic: "a"},
		"remove the credentials": {URL: "mqtts://me:pw@broker.example", Topic: "a"},
		"remove the path":        {URL: "mqtts://broker.example/shop", Topic: "a"},
		"use mqtts":              {URL: "mqtt://broker.example", Topic: "a"},
		"unknown placeholder":    {URL: "mqtts://broker.example", Topic: "a/{payload}"},
		"without + or #":         {URL: "mqtts://broker.example", Topic: "a/#"},
		"not a topic":            {URL: "mqtts://broker.example", Topic: "a/{type"},
	} {
		require.ErrorContains(t, m.Check(), want)
	}
	require.Equal(t, "%24SYS%25", placeholder.Parse("{type}").Fill(kind.Event{Type: "$SYS%"}, placeholder.Topic))
}
