"""Login, captcha and consent pages are told from pages that a user may want."""

import pytest

from ariacluster_node.gateway.error_pages import Obstacle, find_obstacle

LOGIN, CONFIRMATION = Obstacle.LOGIN, Obstacle.CONFIRMATION

PASSWORD = '<form method="post"><input name="u"><input type="password" name="p"></form>'
BUTTON = '<form method="POST"><button>OK</button></form>'
ARTICLE = "<p>" + "Some words of an article. " * 100
FILE = "/api/download/models/297334"


def page(title: str, body: str = "") -> str:
    return f"<!DOCTYPE html><html><head><title>{title}</title></head><body>{body}</body></html>"


@pytest.mark.parametrize(
    ("link", "address", "source", "expected"),
    [
        (FILE, f"/login?returnUrl={FILE}", page("Sign in"), LOGIN),
        ("/f/1", "/users/sign_in", page("GitLab", ARTICLE + PASSWORD), LOGIN),
        ("/f/1", "https://id.example/x?client_id=1&redirect_uri=a", page("Acme", ARTICLE), LOGIN),
        ("/f/1", "https://login.example/", page("Acme", '<div id="app">'), LOGIN),
        ("/f/1", "/konto?weiter=%252Ff%252F1", page("Konto", ARTICLE + PASSWORD), LOGIN),
        ("/d/2", "/", page("Welcome", ARTICLE + PASSWORD), LOGIN),
        ("/d/3", "/start?login=1", page("Welcome", ARTICLE + PASSWORD), LOGIN),
        ("/x7", "https://news.example/", page("News", ARTICLE + PASSWORD), None),
        ("/report.html", "/anmelden", page("Willkommen"), LOGIN),
        ("/s/abc", "/s/abc/authenticate/showShare", page("Nextcloud", PASSWORD), LOGIN),
        ("/f/1", "", page("Kirjaudu", PASSWORD), LOGIN),
        ("/f/1", "", page("Connexion | Site", ARTICLE + PASSWORD), LOGIN),
        ("/f/1", "", page("登录"), LOGIN),
        ("/download.php?id=3", "", page("Forum", ARTICLE + "<INPUT TYPE=PASSWORD>"), LOGIN),
        ("/f/1", "", page("", '<form><input type="hidden" name="SAMLRequest">'), LOGIN),
        ("/f/1", "", page("", "<script>window.location.href = '/login?a'</script>"), LOGIN),
        ("/f/1", "", '<meta http-equiv="refresh" content="0; url=https://sso.example/">', LOGIN),
        ("/f/1", "https://consent.example/m?continue=/f/1", page("Bevor Sie weitergehen", ARTICLE), CONFIRMATION),
        ("/f/1", "/terms?next=/f/1", page("Terms", ARTICLE + BUTTON), CONFIRMATION),
        ("/f/1", "", page("Just a moment..."), CONFIRMATION),
        ("/f/1", "", page("Files", '<div class="g-recaptcha">'), CONFIRMATION),
        ("/f/1", "", page("Site", "Wir verwenden Cookies." + BUTTON), CONFIRMATION),
        ("/uc?export=download&id=1", "", page("Virus scan warning", "<form>"), CONFIRMATION),
        ("/wiki/Raft", "", page("Raft", ARTICLE + PASSWORD), None),
        ("/wiki/Password", "", page("How to log in safely", ARTICLE), None),
        ("/x7", "/blog/login-forms-explained", page("Login forms explained", "Short."), None),
        ("/x7", "/docs/auth/tokens", page("Tokens", ARTICLE), None),
        ("/docs", "/docs/", page("Docs", "Short."), None),
        ("/old", "/new?from=/old", page("New", ARTICLE), None),
        ("/contact", "", page("Contact", BUTTON), None),
        ("/download", "", page("Get it", "<form>"), None),
        ("/login", "/login/", page("Sign in", PASSWORD), None),
        ("/form.html", "", page("Sign in", PASSWORD), None),
        ("/", "https://www.site.example/", page("Welcome", PASSWORD), None),
    ],
    ids=lambda value: str(value)[:40],
)
def test_page_is_judged_by_its_redirect_and_form(
    link: str, address: str, source: str, expected: Obstacle | None
) -> None:
    site = "https://site.example"
    reached = address if "://" in address[:8] else site + (address or link)
    assert find_obstacle(site + link, reached, source) is expected
