<?php
// Loads WordPress, and calls a function for each line of JSON on standard input: [FUNCTION, ARGUMENT...].
//
//   php wordpress.php DIRECTORY HOST:PORT USER PASSWORD DATABASE install|run

define('ABSPATH', $argv[1]);
define('DB_HOST', $argv[2]);
define('DB_USER', $argv[3]);
define('DB_PASSWORD', $argv[4]);
define('DB_NAME', $argv[5]);
define('WP_INSTALLING', $argv[6] === 'install');
define('DB_CHARSET', 'utf8mb4');
define('DB_COLLATE', '');
define('WP_CONTENT_DIR', getcwd() . '/wp-content');
define('WP_SITEURL', 'http://blog.invalid');
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
$_SERVER['HTTP_HOST'] = 'blog.invalid';

// No HTTP request and no mail leaves the test.
require ABSPATH . 'wp-includes/plugin.php';
add_filter('pre_http_request', fn() => new WP_Error('offline', 'HTTP requests are disabled'));
add_filter('pre_wp_mail', fn() => true);

require ABSPATH . 'wp-settings.php';
require_once ABSPATH . 'wp-admin/includes/upgrade.php';

function connection_id(): string
{
    return $GLOBALS['wpdb']->get_var('SELECT CONNECTION_ID()');
}

function replace_in_posts(string $search, string $replacement): void
{
    foreach (get_posts(['numberposts' => -1]) as $post) {
        $content = str_replace($search, $replacement, $post->post_content);
        wp_update_post(wp_slash(['ID' => $post->ID, 'post_content' => $content]));
    }
}

// Makes edits repeatable on a copy of the database: they get a fixed time, and create no revisions or pings.
function edit_at(string $time): void
{
    $times = ['post_modified' => $time, 'post_modified_gmt' => $time];
    add_filter('wp_insert_post_data', fn($post) => $times + $post);
    remove_action('post_updated', 'wp_save_post_revision');
    remove_action('publish_post', '_publish_post_hook', 5);
}

while ($line = fgets(STDIN)) {
    $arguments = json_decode($line, true);
    $result = array_shift($arguments)(...$arguments);
    if (is_wp_error($result)) {
        throw new RuntimeException($result->get_error_message());
    }
    echo json_encode($result), "\n";
}
