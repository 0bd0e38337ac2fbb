package store

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOwnFunctionsAreRecognizedUnderAnyModuleName(t *testing.T) {
	for _, module := range []string{"outlog", "git.example.com/you/outlog"} {
		t.Run(module, func(t *testing.T) {
			require.True(t, isOwnFunction(module, module+"/relay.(*storage).save.func1"))
			require.True(t, isOwnFunction(module, module+"/internal/admin.Discard.func2"))

			require.False(t, isOwnFunction(module, module+"/relay_test.TestPublish.func1"))
			require.False(t, isOwnFunction(module, module+"/examples/orders.(*Service).Place.func1"))
			require.False(t, isOwnFunction(module, module+"-shop/orders.Place.func1"))
			require.False(t, isOwnFunction(module, module+"/shop.Place.func1"))
			require.False(t, isOwnFunction(module, "main.run.func1"))
		})
	}
}

func TestCallbackOfThisPackageIsOwn(t *testing.T) {
	require.True(t, isOwnCallback(func(*Tx) error { return nil }))
}
