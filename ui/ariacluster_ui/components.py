"""The Python side of the Vue components in `ui/frontend`.

Each docstring names the component's props, the events that it emits to Python, and the messages that it receives from
Python (see `Layout.send`).
"""

from ariacluster_ui.vue_component import VueComponent


class AppFrame(VueComponent):
    """The parts around every page: the navigation, the notice about a lost connection, and the toasts.

    The prop `hasLogin` says whether the browser can log out. The message `ticket` lets the page move to another node.

    Events:
        visible: The tab has become visible (true) or hidden (false).
        slow: The user has switched slow mode on or off.
        undo: The user has clicked Undo in the toast with the given id.
    """


class PageHeader(VueComponent):
    """The title of a page, the state of the cluster and, if something needs the user, a banner.

    Events:
        join: The user wants to join another cluster.
        home: The user wants to mark the current network as a home network.
    """


class EmptyState(VueComponent):
    """A placeholder where there is nothing to show.

    The props `icon`, `heading` and `text` are its content. `action` is the label of a link, and `to` is the link's path.
    """


# -- dashboard


class FirstSteps(VueComponent):
    """Cards that tell a new user what to do first, shown while the cluster has no downloads.

    It emits `invite` to add a node, and `phone` like `AccessSettings`.
    The prop `destination` is the same as in `KeyFigures`.
    """


class Newcomers(VueComponent):
    """Cards with the nodes and browsers that wait to be allowed in, and with the code of a node that works alone.

    It emits `allow` with an entered code.
    """


class NeedsAttention(VueComponent):
    """A banner with the number of downloads that need the user. It emits `retry` to retry all of them."""


class KeyFigures(VueComponent):
    """The dashboard's cards with the cluster's speeds, its download slots and its free space.

    It emits `load` to ask for the prop `destination`, which says where new files go: `nodes` has the names of those nodes, and
    `scattered` is true if each file stays on whichever of them downloads it.
    """


class SpeedChart(VueComponent):
    """A chart of the download speed of each node. With the prop `node`, it shows only that node."""


class ClusterMap(VueComponent):
    """The internet and all nodes, with an arrow for each flow between them. `NodeCards` shows it, too."""


class FastestDownloads(VueComponent):
    """The dashboard's list of the running downloads that are fastest right now."""


class Statistics(VueComponent):
    """A chart of the downloaded bytes per day, and how much of each data cap is used.

    The URL parameters `by` and `span` choose the view. It emits `load`, and receives the answer as `statistics`.
    """


class LatestEvents(VueComponent):
    """A short list of the latest history entries. With the prop `node`, it shows only those about that node."""


# -- nodes


class NodeCards(VueComponent):
    """The map of the cluster, and one card for each node.

    Events:
        action: The user has chosen the `action` for the node with the `id`.
        invite: The user wants to add a node.
        join: The user wants to join another cluster.
    """


class NodeHeader(VueComponent):
    """The top of the page of one `node`: its state, facts and buttons. It emits `action`, like `NodeCards`."""


class NodeTasks(VueComponent):
    """The list of the downloads that run on one `node`. It receives its rows as `node_tasks`."""


# -- downloads


class AddDownloads(VueComponent):
    """The dialog for new downloads. It is on every page and opens when the user pastes or drops links or files.

    Events:
        check: The text has changed. The answer is `links_checked`.
        checkFirst: The same, but the user has sent the form, which waits for the answer.
        preview: The dialog needs the files of a folder. The answer is `folder_listed`.
        login: The user wants to log in to the server of the folder. `folder_login` says when that is done.
        submit: The user has sent the form. The result is an `AddResult`.

    The prop `limits` has the kind of unit of each limit. The message `open_add_dialog` opens it.
    """


class TaskList(VueComponent):
    """One page of the list of downloads. The URL parameters `show`, `q`, `node`, `tag`, `ids`, `sort` and `page` are its view.

    Props:
        actions: All actions by name, in the order of the buttons.
        allowed: The names of the allowed actions, by status.
        icons: The icon and tone, by status.
        tabs: The statuses that each tab shows.

    Events:
        view: The view has changed. The answer is `tasks_page`, and later changes of its rows come as `tasks_changed`.
        action: Run the `action` on the tasks with the `ids`, or on `all` that match the view.
    """


class TaskDetail(VueComponent):
    """The page of one download. The prop `icons` has the icon of each action.

    Events:
        ready: The component can receive messages now.
        action: The user has chosen an `action`.
        choose: The user wants to change which files of a torrent are downloaded.
        start: The user has chosen the `files` of a torrent that waits for this choice.
        find: The user searches the download's files for a `text`.
        files: The view of a group's files has changed. It is in the URL parameters `show`, `q` and `after`.

    It receives `task`, `task_live`, `group_files`, `task_history` and `task_removed`.
    """


# -- other pages


class Activity(VueComponent):
    """The history of the cluster, by day. The prop `filters` has the kinds of events that each filter shows.

    It emits `older` when the user scrolls to the end, and gets their `rows` as the result.
    """


class ConnectProgram(VueComponent):
    """The values to enter in an aria2 client such as Sonarr. The URL parameter `program` names the client.

    Events:
        load: The component needs the values. The answer is `client_setup`.
        opened: The user has opened the section.
        seeding: The user wants to change how long the clients' torrents seed.
        token: The user wants to create a token. The argument is a suggestion for its name.
    """


class AccessSettings(VueComponent):
    """The settings' section with the password, the `tokens` of browsers and programs, and the `logins` of servers.

    The prop `hasLogin` is the same as in `AppFrame`.

    Events:
        load: The component needs the props `tokens` and `logins`.
        create: The user wants to create a token.
        revoke: The user wants to revoke the token in the given row.
        code: The user wants to enter a newcomer's code.
        phone: The user wants to add a phone. The argument is the web app's address in this browser.
        unlock: The user wants to remove the password.
        renew, retry, forget: The user wants to do this with the remembered login of the given server.
    """


class SettingsForm(VueComponent):
    """The form with the settings of the cluster and of this browser.

    The prop `values` has the cluster's settings as text, and `units` the kind of each one that has a unit.
    The slots `access` and `programs` take two further sections.

    Events:
        load: The component needs the prop `values`.
        test: The user wants a test notification.
        save: The user wants to save. The argument has only the changed fields. The result has the new `values`.
    """
