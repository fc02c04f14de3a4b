<template>
  <div class="ac-layout">
    <a class="ac-skip" href="#ac-content">{{ t('nav.skip') }}</a>
    <div class="ac-sidebar">
      <a class="ac-brand" :href="url('/')">
        <span class="ac-logo"><Icon name="logo" /></span>
        <span>Aria Cluster</span>
      </a>
      <nav :aria-label="t('nav.label')">
        <a
          v-for="page in pages"
          :key="page.path"
          class="ac-nav"
          :href="url(page.path)"
          :title="t(page.key)"
          :aria-current="isCurrent(page) ? 'page' : null"
        >
          <Icon :name="page.icon" />
          <span>{{ t(page.key) }}</span>
          <small v-if="badge(page)">{{ badge(page) }}</small>
        </a>
      </nav>
      <div class="ac-sidebar-footer">
        <button
          class="ac-nav ac-slow"
          type="button"
          :aria-pressed="summary.slow_mode ? 'true' : 'false'"
          :aria-label="t('slow.mode')"
          :title="slowText"
          @click="$emit('slow')"
        >
          <Icon name="gauge" />
          <span>{{ t('slow.mode') }}</span>
          <small v-if="summary.slow_mode && summary.speed_limit">{{ format.speed(summary.speed_limit) }}</small>
        </button>
        <button
          v-if="hasLogin"
          class="ac-nav"
          type="button"
          :title="t('account.log_out')"
          @click="logOut"
        >
          <Icon name="log-out" />
          <span>{{ t('account.log_out') }}</span>
        </button>
        <a v-if="summary.node" class="ac-connected-node" :href="url('/nodes/' + summary.node.id)">
          <i :class="'ac-dot ac-dot-' + (connected ? clusterTone() : 'error')"></i>
          <span>
            <b><bdi>{{ summary.node.name }}</bdi></b>
            <small>{{ otherNodesText }}</small>
          </span>
        </a>
      </div>
    </div>
    <div class="ac-topbar">
      <a class="ac-brand" :href="url('/')">
        <span class="ac-logo"><Icon name="logo" /></span>
        <span>Aria Cluster</span>
      </a>
      <a class="ac-icon-button" :href="url('/downloads?focus=search')" :aria-label="t('nav.search')">
        <Icon name="search" />
      </a>
      <button
        class="ac-icon-button ac-slow"
        type="button"
        :aria-pressed="summary.slow_mode ? 'true' : 'false'"
        :aria-label="t('slow.mode')"
        @click="$emit('slow')"
      >
        <Icon name="gauge" />
      </button>
    </div>
    <nav class="ac-bottom" :aria-label="t('nav.label')">
      <a v-for="page in pages" :key="page.path" :href="url(page.path)" :aria-current="isCurrent(page) ? 'page' : null">
        <Icon :name="page.icon" />
        <span>{{ t(page.key) }}</span>
      </a>
    </nav>
    <button class="ac-fab" type="button" :aria-label="t('add.title')" @click="$emit('add')">
      <Icon name="plus" />
    </button>
    <ConnectionMessage />
    <ShortcutsHelp ref="shortcuts" :pages="pages" />
    <div class="ac-toasts" role="status" aria-live="polite">
      <TransitionGroup name="ac-toast">
        <div v-for="toast in state.toasts" :key="toast.id" :class="'ac-toast ac-toast-' + toast.tone">
          <Icon v-if="toast.tone === 'error'" name="circle-alert" />
          <Icon v-else-if="toast.tone === 'ok'" name="check" />
          <span>{{ toast.text }}</span>
          <button v-if="toast.action" type="button" @click="undo(toast)">{{ toast.action }}</button>
          <button v-else type="button" class="ac-toast-x" :aria-label="t('close')" @click="dismissToast(toast.id)">
            <Icon name="x" />
          </button>
        </div>
      </TransitionGroup>
    </div>
  </div>
</template>
