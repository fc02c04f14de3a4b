<template>
  <div class="ac-settings">
    <section v-if="mode === 'open'" class="ac-card ac-section">
      <div class="ac-section-head">
        <Icon name="lock-open" />
        <h2>{{ t('account.title') }}</h2>
        <p>{{ t('settings.open') }}</p>
      </div>
      <div class="ac-access-actions">
        <button type="button" class="ac-button" @click="openForm('/lock')">
          <Icon name="lock" />{{ t('first_steps.password') }}
        </button>
      </div>
    </section>
    <template v-else-if="mode">
      <section class="ac-card ac-section">
        <div class="ac-section-head">
          <Icon name="lock" />
          <h2>{{ t('account.title') }}</h2>
          <p>{{ t('settings.locked') }}</p>
        </div>
        <div class="ac-access-actions">
          <button type="button" class="ac-button" @click="openForm('/password')">
            <Icon name="pencil" />{{ t('account.change_password') }}
          </button>
          <button type="button" class="ac-button" @click="logOut">
            <Icon name="log-out" />{{ t('account.log_out') }}
          </button>
          <button type="button" class="ac-button ac-danger" @click="$emit('unlock')">
            <Icon name="lock-open" />{{ t('account.unlock') }}
          </button>
        </div>
      </section>
      <section class="ac-card ac-section">
        <div class="ac-section-head">
          <Icon name="shield" />
          <h2>{{ t('token_list.title') }}</h2>
          <p>{{ t('token_list.text') }}</p>
        </div>
        <div class="ac-access-actions">
          <ul v-if="tokens.length" class="ac-entries" :aria-label="t('token_list.title')">
            <li v-for="token in tokens" :key="token.name">
              <span>
                <b><bdi>{{ token.name }}</bdi></b>
                <small class="ac-muted">{{ dateTime(token.created) }}</small>
              </span>
              <span :class="['ac-pill', token.scope === 'admin' ? 'ac-tone-warn' : 'ac-tone-accent']">
                {{ t('token_list.scope.' + token.scope) }}
              </span>
              <button
                type="button"
                class="ac-icon-button"
                :title="t('token_list.revoke')"
                :aria-label="t('token_list.revoke_name', { name: token.name })"
                @click="$emit('revoke', token.name)"
              >
                <Icon name="trash-2" />
              </button>
            </li>
          </ul>
          <button type="button" class="ac-button" @click="$emit('create')">
            <Icon name="plus" />{{ t('token_list.create') }}
          </button>
        </div>
      </section>
      <section class="ac-card ac-section" name="logins" tabindex="-1">
        <div class="ac-section-head">
          <Icon name="log-in" />
          <h2>{{ t('set.logins') }}</h2>
          <p>{{ t('logins.text') }}</p>
        </div>
        <div class="ac-access-actions">
          <ul v-if="logins.length" class="ac-entries ac-logins" :aria-label="t('set.logins')">
            <li v-for="login in logins" :key="login.server">
              <span>
                <b><bdi>{{ login.server }}</bdi></b>
                <small v-if="login.refused_link" class="ac-danger">
                  {{ t('logins.refused_for', { link: login.refused_link }) }}
                </small>
                <small v-else class="ac-muted">
                  {{ login.header || t('task.trust.password') }} · {{ dateTime(login.saved) }}
                </small>
              </span>
              <template v-if="login.refused_link">
                <button type="button" class="ac-button ac-primary" @click="$emit('renew', login.server)">
                  {{ t('logins.renew') }}
                </button>
                <button type="button" class="ac-button" @click="$emit('retry', login.server)">
                  {{ t('task.do.retry') }}
                </button>
              </template>
              <button
                type="button"
                class="ac-icon-button"
                :title="t('logins.forget')"
                :aria-label="t('logins.forget_name', { server: login.server })"
                @click="$emit('forget', login.server)"
              >
                <Icon name="trash-2" />
              </button>
            </li>
          </ul>
          <p v-else class="ac-muted">{{ t('logins.none') }}</p>
        </div>
      </section>
    </template>
  </div>
</template>
