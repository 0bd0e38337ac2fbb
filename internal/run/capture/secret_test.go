package capture

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
)

func TestLooksSecret(t *testing.T) {
	for _, name := range []string{"password", "encrypted_password", "tokenKey", "api_key", "apiKey", "pw", "cookie", "twofactor_secret", "session_data", "PasswordHash", "otp_backup",
		"twofactor", "two_factor", "user2FA", "APIKeys", "SMTPPass", "salts", "userPINs",
		"card_number", "creditCard", "cc_num", "cardno", "cvc", "security_question", "securityAnswer1", "mnemonic", "magic_link", "sk", "stripe_sk",
		"kennwort", "contrasena", "contraseña", "senha", "mot_de_passe", "wachtwoord", "hasło", "Пароль", "密码"} {
		require.True(t, LooksSecret(name), name)
	}
	for _, name := range []string{"id", "email", "keyword", "shipping", "passenger", "hashtag", "author", "auth_user", "settings", "sku", "task", "card_id", "discard_note", "question", "answer", "link", "parole"} {
		require.False(t, LooksSecret(name), name)
	}
}

// TestSecretColumns lists tables like those of real applications. The first column is the key, and
// those with a minus must be hidden.
func TestSecretColumns(t *testing.T) {
	for _, line := range []string{
		"setting id -key -value -type",
		"notification id name -config active user_id is_default",
		"monitor id name url keyword -database_connection_string -headers -basic_auth_pass -pushToken -grpc_metadata -kafka_producer_sasl_options -tls_cert",
		"settings option -value -changed_by",
		"users id username email -api_token -akey -security_stamp -totp_recover -rands -user_activation_key",
		"twofactor uuid user_uuid -data",
		"auth_requests uuid -access_code",
		"feed id url name -httpAuth -attributes",
		"django_session -session_key -session_data -expire_date",
		"auth_user id username is_staff -password",
		"socialaccount id provider -extra_data",
		"wp_options option_id option_name -option_value -autoload",
		"wp_postmeta meta_id post_id -meta_key -meta_value",
		"_params id -value created updated",
		"_collections id name -options",
		"login_source id name -cfg",
		"webhook id repo_id -url",
		"mirror id -remote_address",
		"action_variable id name -data",
		"state_attributes attributes_id -shared_attrs",
		"UserPreferences userId -json updatedAt",
		"servers id host -ConnectionStrings -DSN -databaseURL -smtpConfigs -HTTPHeaders -envVars config_id",
		"things id name -value note",
		"things id -Key -body",
		"things k -v",
		"things id -value updated_at",
		"readings id sensor time value",
		"orders id author total status description shipping_address",
	} {
		fields := strings.Fields(line)
		s, want := tableSchema{Layout: capturestate.Layout{KeyCount: 1}}, []string(nil)
		for _, field := range fields[1:] {
			name, hidden := strings.CutPrefix(field, "-")
			if s.Columns = append(s.Columns, name); hidden {
				want = append(want, name)
			}
		}
		require.Equal(t, want, s.secretColumns(fields[0]), line)
	}
}
