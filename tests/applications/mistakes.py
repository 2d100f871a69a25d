"""The mistakes. Each makes one and repairs it; the caller then compares the checksums."""

from applications import POSTS, WordPress
from incident import Incident, Mistake

MISTAKES: dict[str, Mistake] = {}


def mistake(function: Mistake) -> Mistake:
    MISTAKES[function.__name__] = function
    return function


@mistake
def search_and_replace(incident: Incident) -> None:
    with incident.applications.wordpress() as job:
        job.call("replace_in_posts", "old.example.com", "staging.example.com")
    incident.apply(incident.by_connection(job.connection))


@mistake
def author_deleted_with_posts(incident: Incident) -> None:
    with incident.applications.wordpress() as job:
        job.call("wp_delete_user", job.call("username_exists", "alice"))
    incident.apply(incident.by_connection(job.connection))


@mistake
def custom_field_deleted(incident: Incident) -> None:
    with incident.applications.wordpress() as job:
        job.call("delete_post_meta_by_key", "gallery")
    incident.run_script(incident.by_largest_transaction())


@mistake
def category_deleted(incident: Incident) -> None:
    with incident.applications.wordpress() as job:
        job.call("wp_delete_category", job.call("get_cat_ID", "Recipes"))
    incident.apply(incident.by_time())


@mistake
def posts_trashed(incident: Incident) -> None:
    with incident.applications.wordpress() as job:
        for post in POSTS:
            job.call("wp_trash_post", post)
    incident.run_script(incident.by_time())


@mistake
def comments_deleted_while_readers_comment(incident: Incident) -> None:
    # On the same post, comment_count would be a real conflict.
    pairs = list(zip(POSTS[:6], POSTS[6:], strict=True))
    with incident.control() as readers:
        for _, post in pairs:
            readers.comment(post, "Keep this")
    with incident.applications.wordpress() as job, incident.applications.wordpress() as readers:
        for victim, post in pairs:
            comments = job.call("get_comments", {"post_id": victim, "fields": "ids"})
            assert isinstance(comments, list)
            for comment in comments:
                job.call("wp_delete_comment", comment, True)
            readers.comment(post, "Keep this")
    incident.apply(incident.by_connection(job.connection))


@mistake
def posts_reassigned_and_then_edited(incident: Incident) -> None:
    edited = POSTS[:4]

    def edit(editor: WordPress) -> None:
        editor.call("edit_at", "2024-06-01 11:00:00")
        for post in edited:
            editor.call("wp_update_post", {"ID": post, "post_title": f"Better title {post}"})

    with incident.control() as editor:
        edit(editor)
    with incident.applications.wordpress() as job:
        job.call("edit_at", "2024-06-01 10:00:00")
        for post in POSTS:
            job.call("wp_update_post", {"ID": post, "post_author": 1})
    with incident.applications.wordpress() as editor:
        edit(editor)
    undo = incident.by_connection(job.connection)
    incident.expect_conflicts(undo, len(edited))
    undo += ["--exempt-columns", "post_modified,post_modified_gmt"]
    incident.expect_conflicts(undo, 0)
    incident.apply(undo)


@mistake
def page_subtree_deleted(incident: Incident) -> None:
    connection = incident.applications.wagtail("Page.objects.get(slug='news').delete()")
    incident.apply(incident.by_connection(connection))


@mistake
def page_moved(incident: Incident) -> None:
    incident.applications.wagtail(
        "Page.objects.get(slug='events').move(Page.objects.get(slug='about'), pos='last-child')"
    )
    incident.run_script(incident.by_time())


@mistake
def pages_unpublished(incident: Incident) -> None:
    connection = incident.applications.wagtail(
        "for page in Page.objects.get(slug='home').get_descendants(): page.unpublish()"
    )
    incident.run_script(incident.by_connection(connection))


@mistake
def editor_and_groups_deleted(incident: Incident) -> None:
    connection = incident.applications.wagtail("User.objects.all().delete(); Group.objects.all().delete()")
    incident.apply(incident.by_connection(connection))


@mistake
def revisions_purged(incident: Incident) -> None:
    incident.applications.django("purge_revisions")
    incident.apply(incident.by_time())


@mistake
def stale_fixture_loaded(incident: Incident) -> None:
    incident.applications.django("loaddata", "stale.json")
    incident.apply(incident.by_time())


@mistake
def update_without_where(incident: Incident) -> None:
    incident.sql("UPDATE wp_posts SET post_content = 'Coming soon', post_status = 'draft'")
    incident.run_script(incident.by_largest_transaction())


@mistake
def delete_without_foreign_key_checks(incident: Incident) -> None:
    incident.sql("SET foreign_key_checks = 0; DELETE FROM wagtail.wagtailcore_page WHERE depth > 2")
    incident.apply(incident.by_largest_transaction())


@mistake
def update_of_a_table_with_a_trigger(incident: Incident) -> None:
    incident.sql("UPDATE wp_subscribers SET list = NULL")
    incident.apply_with_printed_ignore(incident.by_time())


@mistake
def delete_before_a_schema_change(incident: Incident) -> None:
    incident.sql("DELETE FROM wp_usermeta")
    undo = incident.by_largest_transaction()
    incident.sql("ALTER TABLE wp_usermeta ADD COLUMN origin VARCHAR(20)")
    incident.notice()
    incident.apply_with_printed_ignore(undo)
    # The expected checksum is that of the old columns.
    incident.sql("ALTER TABLE wp_usermeta DROP COLUMN origin")


@mistake
def table_dropped(incident: Incident) -> None:
    incident.sql("DROP TABLE wp_postmeta")
    incident.load_printed_restore(incident.by_statement("DROP TABLE wp_postmeta"))


@mistake
def table_truncated_and_then_written(incident: Incident) -> None:
    with incident.control() as site:
        site.call("add_comment_meta", 1, "flagged", "yes")
    incident.sql("TRUNCATE wp_commentmeta")
    with incident.applications.wordpress() as site:
        site.call("add_comment_meta", 1, "flagged", "yes")
    incident.load_printed_restore(incident.by_statement("TRUNCATE wp_commentmeta"))
    incident.sql("""
        UPDATE wp_commentmeta SET meta_id = meta_id + (SELECT MAX(meta_id) FROM wp_commentmeta_old)
          ORDER BY meta_id DESC;
        INSERT INTO wp_commentmeta SELECT * FROM wp_commentmeta_old;
        DROP TABLE wp_commentmeta_old""")


@mistake
def cascading_delete(incident: Incident) -> None:
    incident.sql("DELETE FROM wp_forms WHERE id = 1")
    incident.load_printed_restore(incident.by_time())
    incident.sql("""
        INSERT INTO wp_forms SELECT * FROM wp_forms_old WHERE id = 1;
        INSERT INTO wp_form_entries SELECT * FROM wp_form_entries_old WHERE form = 1;
        DROP TABLE wp_forms_old, wp_form_entries_old""")
