package applications

import (
	"errors"
	"fmt"
	"os/exec"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

var wordPressRow = row{
	name: "WordPress", server: "Apache, PHP", client: "Chromium",
	use: "A user logs in, writes comments, and finds each of them once on the page, again and again. The browser " +
		"keeps all its connections. Both servers share one MariaDB, and the keys and salts of the configuration. " +
		"The server is killed between two pages.",
	note: "a write in progress fails with its server",
	limits: "A login or a comment that is in progress when its server dies gets an error. So does a half-sent page, if the " +
		"other server puts other tokens or times into it. Both servers need the same `wp-content`, with the same file " +
		"times. Two legs do not work, because both servers would execute each login and each comment.",
	config:     "applications/wordpress.yaml",
	settings:   "# By default Apache closes a connection after 5 idle seconds or 100 requests.\nKeepAliveTimeout 300\nMaxKeepAliveRequests 0",
	settingsIn: "`apache2.conf`",
	killed:     survives, serviced: survives, gatewayLost: survives,
	browse:  browseWordPress,
	hosts:   []string{rig.DatabaseHost},
	prepare: installWordPress, start: startApache,
}

// wordPressConfig is the file that Debian's WordPress reads from /etc/wordpress. WordPress keeps the missing keys and salts in
// the database.
const wordPressConfig = `<?php
define('DB_HOST', '%v');
define('DB_PASSWORD', 'secret');
define('WP_HOME', 'http://%v');
define('WP_SITEURL', WP_HOME);
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
`

// wordPressInstaller creates the tables, the first post and the user anna. It sends no mail and no request.
const wordPressInstaller = `define('WP_INSTALLING', true);
function wp_mail() {}
$_SERVER['HTTP_HOST'] = 'blog';
require '/usr/share/wordpress/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';
add_filter('pre_http_request', fn() => new WP_Error());
wp_install('Blog', 'anna', 'anna@example.org', false, '', 'secret');
update_option('show_avatars', 0);
wp_salt('auth');
wp_salt('logged_in');
wp_salt('nonce');`

// installWordPress starts the database, and fills it.
func installWordPress(t *trial) {
	db := t.Lab.Host(rig.DatabaseHost)
	options := []string{"--no-defaults", "--user=root", "--datadir=" + db.File("mariadb"), "--tmpdir=" + t.Lab.Dir,
		"--innodb-log-file-size=8M", "--innodb-flush-log-at-trx-commit=2", "--skip-name-resolve"}
	t.run(db, "mariadb-install-db", append(options, "--skip-test-db")...)
	t.started(db.Start("mariadb", exec.Command("mariadbd", append(options, "--socket="+db.File("mariadb.sock"))...)))
	t.Must(db.WaitListen(t.Ctx, 3306))
	t.run(db, "mariadb", "--no-defaults", "-S", db.File("mariadb.sock"), "-e",
		"CREATE DATABASE wordpress; GRANT ALL ON wordpress.* TO wordpress IDENTIFIED BY 'secret'")

	t.write(t.Lab.Dir+"/wordpress/config-default.php", fmt.Sprintf(wordPressConfig, db.Addr4(), lab.VIP4))
	t.run(t.s1, "unshare", "--mount", "sh", "-ec", `mount --bind "$0" /etc/wordpress; php -r "$1"`, t.Lab.Dir+"/wordpress", wordPressInstaller)
}

const apacheConfig = `LoadModule mpm_prefork_module /usr/lib/apache2/modules/mod_mpm_prefork.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule alias_module /usr/lib/apache2/modules/mod_alias.so
LoadModule dir_module /usr/lib/apache2/modules/mod_dir.so
LoadModule mime_module /usr/lib/apache2/modules/mod_mime.so
Include /etc/apache2/mods-available/php*.load
ServerName blog
Listen 80
User www-data
Group www-data
DefaultRuntimeDir /run
PidFile /run/apache2.pid
ErrorLog /dev/stderr
StartServers 12
MinSpareServers 8
MaxSpareServers 20
TypesConfig /etc/mime.types
AddHandler application/x-httpd-php .php
php_admin_value sendmail_path /bin/true
DirectoryIndex index.php
DocumentRoot /usr/share/wordpress
Alias /wp-content /var/lib/wordpress/wp-content
`

func startApache(t *trial, h *lab.Host) {
	t.write(h.File("apache2.conf"), apacheConfig+t.row.settings+"\n")
	t.startScript(h, 80, fmt.Sprintf("mount --bind %s/wordpress /etc/wordpress\nexec apache2 -DFOREGROUND -f %s", t.Lab.Dir, h.File("apache2.conf")))
}

// browseWordPress is one step of the client: a comment, at times after a new login.
func browseWordPress(t *trial, b *rig.Browser, step int) error {
	const (
		stepsPerLogin = 3
		write         = `comment.value = 'Remark %d.'; commentform.querySelector('[type=submit]').click()`
		// remarks is what the page shows of the comments, such as "1 2 3".
		remarks = `[...document.body.innerText.matchAll(/Remark (\d+)\./g)].map(match => match[1]).join(' ')`
	)
	if step%stepsPerLogin == 1 {
		if err := t.logInAnew(b); err != nil {
			return err
		}
	}
	if err := t.loadPage(b, fmt.Sprintf(write, step)); err != nil {
		return err
	}
	want := "1"
	for n := 2; n <= step; n++ {
		want += fmt.Sprint(" ", n)
	}
	got, err := b.Evaluate(remarks)
	if err == nil && got != want {
		err = fmt.Errorf("the page has the remarks %q, want %q", got, want)
	}
	return err
}

// logInAnew removes the cookies and logs in. The browser then shows the first post.
func (t *trial) logInAnew(b *rig.Browser) error {
	if err := b.Call("Network.clearBrowserCookies", rig.Params{}, nil); err != nil {
		return err
	}
	if err := t.loadPage(b, fmt.Sprintf(`location = 'http://%v/wp-login.php?redirect_to=/%%3Fp=1'`, lab.VIP4)); err != nil {
		return err
	}
	return t.loadPage(b, `user_login.value = 'anna'; user_pass.value = 'secret'; document.getElementById('wp-submit').click()`)
}

// loadPage runs JavaScript that leads to another page, and waits until the browser has loaded that page with all its parts.
func (t *trial) loadPage(b *rig.Browser, action string) error {
	if _, err := b.Evaluate("window.isFormerPage = true; " + action); err != nil {
		text, _ := b.Evaluate("document.body.innerText") // only for the message
		return fmt.Errorf("%w; the page says: %s", err, text)
	}
	return lab.Until(t.Ctx, "the page after "+action, func() error {
		isLoaded, err := b.Evaluate("!window.isFormerPage && document.readyState == 'complete'")
		if err == nil && isLoaded != "true" {
			err = errors.New("it is not loaded")
		}
		return err
	})
}
