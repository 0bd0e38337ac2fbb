package store

import (
	"strings"

	"modernc.org/sqlite"
)

// harmlessPragmas take an argument and only read, or change something that is part of the
// file and of the transaction.
var harmlessPragmas = map[string]bool{
	"table_info": true, "table_xinfo": true, "table_list": true,
	"index_info": true, "index_xinfo": true, "index_list": true,
	"foreign_key_list": true, "foreign_key_check": true,
	"quick_check": true, "integrity_check": true,
	"user_version": true, "application_id": true,
}

// authorize refuses BEGIN, COMMIT and ROLLBACK in any spelling, and the
// writer's own savepoint, to callbacks.
func (k *conn) authorize(action sqlite.AuthorizerActionCode, arg1, arg2, _, _ string) sqlite.AuthorizerReturnCode {
	if k.internal {
		return sqlite.AuthorizerOK
	}
	switch action {
	case sqlite.AuthTransaction, sqlite.AuthAttach, sqlite.AuthDetach:
		return sqlite.AuthorizerDeny
	case sqlite.AuthSavepoint:
		if strings.EqualFold(arg2, savepointName) || strings.EqualFold(arg2, guardName) {
			return sqlite.AuthorizerDeny
		}
	case sqlite.AuthPragma:
		// A changed setting of the connection would outlive the callback.
		if arg2 != "" && !harmlessPragmas[strings.ToLower(arg1)] {
			return sqlite.AuthorizerDeny
		}
	}
	return sqlite.AuthorizerOK
}
