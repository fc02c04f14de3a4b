"""Notice from the end of a download that its server has refused a remembered login.

The session sees status 401 and a redirect to a login page by itself. The other signs show only here.
"""

from msgspec.structs import replace

from ariacluster.domain.aria2_options import KEEP_PAGE
from ariacluster.domain.causes import causes_in, http_status_in
from ariacluster.domain.task import FailureKind
from ariacluster.domain.url_parser import server_of
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.interface import Download
from ariacluster_node.gateway.aria2_responses import GatewayDownload
from ariacluster_node.gateway.error_pages import Obstacle
from ariacluster_node.logins.remembered import Login
from ariacluster_node.state.retry import LOGIN_FAILED, MEANINGS, meaning_of


def judge_login(job: Aria2Job, gateway: GatewayDownload, download: Download) -> Download:
    """Report what the download shows about its remembered login. After a refusal, return it with `LOGIN_WITHHELD`."""
    session = gateway.session
    if (login := session.sent_login) is None:
        return download
    is_ftp = login == gateway.remembered_ftp_login
    if _shows_refusal(job, download, login, is_ftp=is_ftp):
        link = next((link for link in job.links if server_of(link) == login.server), login.server)
        error = session.refuse_login(login, link)
        return replace(download, status="error", error_code=error.code, error_message=error.message, files=())
    # aria2 learns the size only after the login.
    if is_ftp and not gateway.has_passed_ftp_login and (download.total or download.status in ("complete", "error")):
        gateway.has_passed_ftp_login = True
        session.end_trial()
    return download


def _shows_refusal(job: Aria2Job, download: Download, login: Login, *, is_ftp: bool) -> bool:
    error = download.error_message
    if is_ftp:
        return meaning_of(download.error_code, error) is MEANINGS[LOGIN_FAILED]
    if download.obstacle is Obstacle.LOGIN:
        return not job.is_set(KEEP_PAGE)
    # Many sites answer 403 to an expired token or cookie. In a folder, or with a reason, that is about the one file.
    is_forbidden = http_status_in(error) == 403 and download.error_kind is FailureKind.LINK and not causes_in(error)
    return is_forbidden and not login.user and job.listed is None
