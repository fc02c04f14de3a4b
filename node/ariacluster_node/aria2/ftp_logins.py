"""Report whether an FTP or SFTP server has accepted a remembered login. Only aria2 sees that, because it logs in itself."""

from msgspec.structs import replace

from ariacluster.domain.error_codes import LOGIN_FAILED, MEANINGS, meaning_of
from ariacluster_node.aria2.interface import Download
from ariacluster_node.gateway.aria2_responses import GatewayDownload


def judge_ftp_login(gateway: GatewayDownload, download: Download) -> Download:
    """Report what the download shows about its remembered login. After a refusal, return it with `LOGIN_WITHHELD`."""
    session, login = gateway.session, gateway.remembered_ftp_login
    if login is None or session.sent_login != login:
        return download
    if meaning_of(download.error_code, download.error_message) is MEANINGS[LOGIN_FAILED]:
        error = session.refuse_login(login, gateway.ftp_links[0])
        return replace(download, error_code=error.code, error_message=error.message)
    # aria2 learns the size only after the login.
    if not gateway.has_passed_ftp_login and (download.total or download.status in ("complete", "error")):
        gateway.has_passed_ftp_login = True
        session.end_trial()
    return download
